//! Finds when a port stops being trusted: at the first expiry along its certificate's chain.
//!
//! Only certificates that the chain needs count. A CA file often keeps an old CA beside its
//! successor, or a CA's old certificate beside the renewed one, and their expiry harms nobody.

use rustls::pki_types::CertificateDer;

use super::x509::{self, X509Certificate};

/// Chains are followed through at most this many issuers, which bounds the search.
const ISSUERS_MAX: usize = 6;

/// The end of a certificate's validity. Earlier ends sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    /// Seconds since 1970.
    pub(crate) at_s: i64,
    /// The subject of the certificate that expires, if that is a CA's and not the port's own.
    pub(crate) ca: Option<String>,
}

impl Expiry {
    fn of_ca(certificate: &X509Certificate<'_>) -> Self {
        Self { at_s: x509::validity(certificate).1, ca: Some(certificate.subject().to_string()) }
    }

    /// The first expiry along the best path from the first certificate of `chain` to its root.
    /// `trusted` are the certificates of the CA file.
    pub(crate) fn of_chain(
        chain: &[CertificateDer<'_>],
        trusted: &[CertificateDer<'_>],
    ) -> Option<Self> {
        let (leaf, sent) = chain.split_first()?;
        let leaf = x509::parse(leaf).ok()?;
        let sent = x509::parse_all(sent).map(|fields| Issuer { fields, is_trusted: false });
        let trusted = x509::parse_all(trusted).map(|fields| Issuer { fields, is_trusted: true });
        let issuers: Vec<_> = sent.chain(trusted).collect();
        let own = Self { at_s: x509::validity(&leaf).1, ca: None };
        Some(match best_path(&mut vec![&leaf], &issuers) {
            Some(path) => own.min(path.expiry),
            None => own,
        })
    }

    /// When the last of the certificates in `trusted` with the name and key of `ca` expires.
    pub(super) fn of_renewals(
        ca: &CertificateDer<'_>,
        trusted: &[CertificateDer<'_>],
    ) -> Option<Self> {
        let ca = x509::parse(ca).ok()?;
        x509::parse_all(trusted)
            .filter(|other| other.subject() == ca.subject() && x509::key(other) == x509::key(&ca))
            .map(|renewal| Self::of_ca(&renewal))
            .max()
    }

    /// When the last certificate of a CA file expires. From then on, no caller is accepted.
    pub(crate) fn of_ca_file(trusted: &[CertificateDer<'_>]) -> Option<Self> {
        x509::parse_all(trusted).map(|certificate| Self::of_ca(&certificate)).max()
    }
}

struct Issuer<'a> {
    fields: X509Certificate<'a>,
    is_trusted: bool,
}

/// A path of issuers. One that reaches the CA file sorts above one that does not, because only such
/// a path is accepted. Among equals, the one that lasts longer sorts higher.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Path {
    is_trusted: bool,
    expiry: Expiry,
}

/// The best path above the last certificate of `below`. `None` if its issuer is unknown.
fn best_path<'a>(
    below: &mut Vec<&'a X509Certificate<'a>>,
    issuers: &'a [Issuer<'a>],
) -> Option<Path> {
    let last = *below.last().filter(|_| below.len() <= ISSUERS_MAX)?;
    let mut best = None;
    for Issuer { fields, is_trusted } in issuers {
        let is_next = fields.subject() == last.issuer()
            && below.iter().all(|known| x509::key(known) != x509::key(fields))
            && x509::key(fields).has_signed(last.as_raw());
        if is_next {
            let mut path = Path { is_trusted: *is_trusted, expiry: Expiry::of_ca(fields) };
            below.push(fields);
            if let Some(above) = best_path(below, issuers) {
                path.is_trusted |= above.is_trusted;
                path.expiry = path.expiry.min(above.expiry);
            }
            below.pop();
            best = best.max(Some(path));
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use rustls::pki_types::UnixTime;

    use super::super::trust::Trust;
    use super::*;

    /// A name and a key, for which several certificates can be issued.
    struct Holder(rcgen::Issuer<'static, KeyPair>, CertificateParams);

    impl Holder {
        fn new(name: &str) -> Self {
            let mut params = CertificateParams::default();
            params.distinguished_name = rcgen::DistinguishedName::new();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            Self(rcgen::Issuer::new(params.clone(), KeyPair::generate().unwrap()), params)
        }

        /// This holder's certificate from `issuer`, which ends with the start of `year`.
        fn by(&self, issuer: &Self, year: i32) -> CertificateDer<'static> {
            let mut params = self.1.clone();
            params.not_after = date_time_ymd(year, 1, 1);
            params.signed_by(self.0.key(), &issuer.0).unwrap().into()
        }
    }

    fn expiry(year: i32, ca: Option<&str>) -> Expiry {
        let ca = ca.map(|name| format!("CN={name}"));
        Expiry { at_s: date_time_ymd(year, 1, 1).unix_timestamp(), ca }
    }

    #[test]
    fn chain_expires_with_the_first_certificate_that_it_needs() {
        let [root, namesake, old, middle, leaf] =
            ["root", "root", "old", "middle", "leaf"].map(Holder::new);
        let (own, mid, ca) =
            (|| leaf.by(&middle, 2050), |year| middle.by(&root, year), |year| root.by(&root, year));
        let stranger = namesake.by(&namesake, 2099);
        let (of_leaf, of_root) = (expiry(2050, None), expiry(2040, Some("root")));
        let of_middle = expiry(2030, Some("middle"));
        for (case, sent, trusted, expected) in [
            ("the leaf", vec![mid(2060)], vec![ca(2070)], &of_leaf),
            ("the root", vec![mid(2060)], vec![ca(2040)], &of_root),
            ("a sent intermediate", vec![mid(2030)], vec![ca(2040)], &of_middle),
            ("an intermediate in the CA file", vec![], vec![ca(2040), mid(2030)], &of_middle),
            ("no CA file", vec![mid(2030)], vec![], &of_middle),
            ("an unknown issuer", vec![], vec![], &of_leaf),
            ("an unused CA", vec![mid(2060)], vec![old.by(&old, 2020), ca(2070)], &of_leaf),
            ("a renewed root", vec![mid(2060)], vec![ca(2040), ca(2070)], &of_leaf),
            ("renewed only in the chain", vec![mid(2060), ca(2070)], vec![ca(2040)], &of_root),
            ("another key of that name", vec![mid(2060)], vec![ca(2040), stranger], &of_root),
            (
                "an old cross-signature",
                vec![mid(2060), root.by(&old, 2020)],
                vec![ca(2070)],
                &of_leaf,
            ),
        ] {
            let chain = [vec![own()], sent].concat();
            assert_eq!(Expiry::of_chain(&chain, &trusted).as_ref(), Some(expected), "{case}");
        }
    }

    #[test]
    fn ca_file_expires_with_its_latest_certificate() {
        let [old, new, older] = ["old", "new", "older"].map(Holder::new);
        let file = [old.by(&old, 2020), new.by(&new, 2040), older.by(&older, 2010)];
        assert_eq!(Expiry::of_ca_file(&file), Some(expiry(2040, Some("new"))));
    }

    #[test]
    fn ca_of_callers_counts_once_it_has_vouched_for_one() {
        let [servers, clients, mut caller] = ["servers", "clients", "caller"].map(Holder::new);
        caller.1.is_ca = IsCa::NoCa;
        let (of_servers, of_clients) = (servers.by(&servers, 2099), clients.by(&clients, 2080));
        let renewed = clients.by(&clients, 2090);
        for (file, year) in
            [(vec![of_servers, of_clients.clone()], 2080), (vec![of_clients, renewed], 2090)]
        {
            let trust = Trust::new(file).unwrap();
            assert_eq!(trust.expiry_in_use(), None);
            let presented = caller.by(&clients, 2095);
            trust.verify(&presented, &[], x509::Usage::Client, UnixTime::now()).unwrap();
            assert_eq!(trust.expiry_in_use(), Some(expiry(year, Some("clients"))));
        }
    }
}
