//! Checks the name constraints of a CA (RFC 5280 §4.2.1.10), for the name types that Go enforces.
//! `webpki`'s own check is too strict: it refuses every constrained URI or mail address, and
//! wildcards such as `*.etcd`.

use std::net::IpAddr;

use http::Uri;

use crate::net::tls::refusal::Flaw;

use super::der;
use super::names::{self, Name};
use super::x509::{self, Extension, X509Certificate};

const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

/// Whether a name lies inside or outside a constraint's subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    /// The constraint applies to another type of name.
    Unrelated,
    Outside,
    /// The name is a wildcard, and only some of the hosts that it matches lie in the constraint's
    /// subtree.
    Overlapping,
    Inside,
}

/// Checks the names of the certificates `below` against the constraints of `issuer`.
pub(super) fn check(
    issuer: &X509Certificate<'_>,
    below: &[X509Certificate<'_>],
) -> Result<(), Flaw> {
    for extension in x509::extensions(issuer, Extension::NameConstraints) {
        let names: Option<Vec<_>> = below.iter().map(names::of).collect();
        let names = names.ok_or(Flaw::Malformed)?.concat();
        for list in der::fields(extension.value).ok_or(Flaw::Malformed)? {
            let accepted: &[Relation] = match list.whole.first() {
                Some(&PERMITTED) => &[Relation::Unrelated, Relation::Inside],
                Some(&EXCLUDED) => &[Relation::Unrelated, Relation::Outside],
                _ => return Err(Flaw::Malformed),
            };
            let bases = bases(list.content).ok_or(Flaw::Malformed)?;
            if extension.critical && bases.iter().any(Option::is_none) {
                return Err(Flaw::CriticalExtension);
            }
            for name in &names {
                let closest = bases.iter().flatten().try_fold(Relation::Unrelated, |best, base| {
                    Some(best.max(relation(*name, *base)?))
                });
                if !closest.is_some_and(|closest| accepted.contains(&closest)) {
                    return Err(Flaw::NameConstraint);
                }
            }
        }
    }
    Ok(())
}

/// Parses the base name of each subtree. An item is `None` if its name type is unknown.
fn bases(subtrees: &[u8]) -> Option<Vec<Option<Name<'_>>>> {
    let subtrees = der::split(subtrees)?.into_iter();
    subtrees.map(|subtree| Some(Name::new(*der::fields(subtree.whole)?.first()?))).collect()
}

/// Compares `name` with the constraint `base`. `None` if either is malformed.
fn relation(name: Name<'_>, base: Name<'_>) -> Option<Relation> {
    let of = |is_inside| Some(if is_inside { Relation::Inside } else { Relation::Outside });
    match (name, base) {
        (Name::Dns(name), Name::Dns(base)) => domain(text(name)?, text(base)?),
        (Name::Uri(name), Name::Uri(base)) => {
            let uri = Uri::try_from(name).ok().filter(|uri| uri.scheme().is_some())?;
            let is_name = |host: &&str| host.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
            domain(uri.host().filter(is_name)?, text(base)?)
        }
        (Name::Mail(name), Name::Mail(base)) => {
            let (mailbox, host) = text(name)?.rsplit_once('@')?;
            match text(base)?.rsplit_once('@') {
                Some((only, at)) => of(mailbox == only && host.eq_ignore_ascii_case(at)),
                None => domain(host, text(base)?),
            }
        }
        (Name::Ip(ip), Name::Ip(base)) if matches!((ip.len(), base.len()), (4 | 16, 8 | 32)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            let mut bytes = ip.iter().zip(network).zip(mask);
            of(ip.len() == mask.len() && bytes.all(|((ip, net), mask)| (ip ^ net) & mask == 0))
        }
        (Name::Ip(_), Name::Ip(_)) => None,
        _ => Some(Relation::Unrelated),
    }
}

/// Returns `bytes` as text if they are printable ASCII. Quotes and backslashes are refused, because
/// they would give one mailbox several spellings.
fn text(bytes: &[u8]) -> Option<&str> {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"\\".contains(byte);
    str::from_utf8(bytes).ok().filter(|_| bytes.iter().all(is_plain))
}

/// Compares a domain name with the constraint `base`. Subdomains of `base` are inside. So is `base`
/// itself, unless it begins with a dot.
fn domain(name: &str, base: &str) -> Option<Relation> {
    if base.is_empty() {
        return Some(Relation::Inside);
    }
    let (name, base) = (name.to_ascii_lowercase(), base.to_ascii_lowercase());
    let parent = base.strip_prefix('.').unwrap_or(&base);
    if name.split('.').chain(parent.split('.')).any(str::is_empty) {
        return None;
    }
    Some(if name == base || name.ends_with(&format!(".{parent}")) {
        Relation::Inside
    } else if base.split_once('.').is_some_and(|(_, above)| name == format!("*.{above}")) {
        Relation::Overlapping
    } else {
        Relation::Outside
    })
}

#[cfg(test)]
mod tests {
    use super::Name::{Dns, Ip, Mail, Uri};
    use super::Relation::{Inside, Outside, Overlapping, Unrelated};
    use super::relation;

    #[test]
    fn name_constraints_match_dns_names_uris_emails_and_ip_addresses() {
        let network = Ip(&[10, 0, 0, 0, 255, 0, 0, 0]);
        for (name, base, expected) in [
            (Dns(b"A.test"), Dns(b"a.TEST"), Some(Inside)),
            (Dns(b"x.a.test"), Dns(b".a.test"), Some(Inside)),
            (Dns(b"a.test"), Dns(b".a.test"), Some(Outside)),
            (Dns(b"xa.test"), Dns(b"a.test"), Some(Outside)),
            (Dns(b"a.test"), Dns(b""), Some(Inside)),
            (Dns(b"*.etcd"), Dns(b"etcd"), Some(Inside)),
            (Dns(b"*.etcd"), Dns(b"n1.etcd"), Some(Overlapping)),
            (Dns(b"*.etcd"), Dns(b"a.n1.etcd"), Some(Outside)),
            (Dns(b"a.test."), Dns(b"a.test"), None),
            (Dns(b"a.test"), Uri(b"b.test"), Some(Unrelated)),
            (Uri(b"spiffe://u@a.test:1/x"), Uri(b"a.test"), Some(Inside)),
            (Uri(b"spiffe://a.test@b.test/a.test"), Uri(b"a.test"), Some(Outside)),
            (Uri(b"spiffe://10.0.0.1/x"), Uri(b"a.test"), None),
            (Uri(b"urn:a.test"), Uri(b"urn"), None),
            (Mail(b"u@a.test"), Mail(b"a.test"), Some(Inside)),
            (Mail(b"u@A.test"), Mail(b"u@a.test"), Some(Inside)),
            (Mail(b"v@a.test"), Mail(b"u@a.test"), Some(Outside)),
            (Mail(b"\"u\"@a.test"), Mail(b"u@a.test"), None),
            (Ip(&[10, 1, 2, 3]), network, Some(Inside)),
            (Ip(&[11, 0, 0, 0]), network, Some(Outside)),
            (Ip(&[10; 16]), network, Some(Outside)),
            (Ip(&[10]), network, None),
        ] {
            assert_eq!(relation(name, base), expected, "{name:?} {base:?}");
        }
    }
}
