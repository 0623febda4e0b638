//! Decides whether a certificate is accepted, in both directions and on both ports.
//!
//! `webpki` builds the chain and checks its signatures, but does not check the certificates in the
//! CA file. So each chain must also pass these rules of Go's `crypto/x509`:
//! - A non-CA certificate in the CA file is accepted itself, but cannot be an issuer.
//! - An expired certificate in the CA file is not trusted.
//! - Name constraints and policies are enforced.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};

use crate::net::tls::refusal::{Flaw, Refusal};

use super::expiry::Expiry;
use super::revocations::{ListError, Revocations};
use super::stand_in::StandIns;
use super::x509::{self, Usage, X509Certificate, parse_all};
use super::{name_constraints, policies};

/// The certificates of a CA file, and the revocation lists that go with them.
#[derive(Debug, Default)]
pub(crate) struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    /// Each of `certificates` as a `webpki` trust anchor, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    /// For each of `certificates`, whether an accepted chain has ended at that certificate.
    is_in_use: Vec<AtomicBool>,
    /// The certificates that are revoked, or are signed by a revoked one.
    withdrawn: Vec<CertificateDer<'static>>,
    revocations: Revocations,
}

impl Trust {
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, Flaw> {
        let anchor = |der: &CertificateDer<'_>| {
            x509::parse(der)?;
            let anchor = webpki::anchor_from_trusted_cert(der).map_err(|_| Flaw::Malformed)?;
            Ok(TrustAnchor { name_constraints: None, ..anchor.to_owned() })
        };
        let anchors = certificates.iter().map(anchor).collect::<Result<_, Flaw>>()?;
        let is_in_use = certificates.iter().map(|_| AtomicBool::new(false)).collect();
        Ok(Self { certificates, anchors, is_in_use, ..Self::default() })
    }

    /// Applies the revocation lists in `file`. Each list must be signed by a CA from the CA file,
    /// or by one of the `intermediates` of the member's own certificate.
    pub(crate) fn revoke(
        &mut self,
        file: &[u8],
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), ListError> {
        let issuers =
            parse_all(&self.certificates).chain(parse_all(intermediates)).filter(x509::is_ca);
        let issuers: Vec<_> = issuers.map(|issuer| x509::key(&issuer)).collect();
        self.revocations = Revocations::parse(file, &issuers)?;
        // Find the trust anchors that are revoked, directly or through an issuer. A chain ends at
        // its first anchor, so verification would miss a revocation above that anchor.
        let (mut revoked, mut others): (Vec<_>, Vec<_>) =
            parse_all(&self.certificates).partition(|cert| self.revocations.contain(cert));
        while let Some(cert) = revoked.pop() {
            let key = x509::key(&cert);
            revoked.extend(others.extract_if(.., |other| key.has_signed(other.as_raw())));
            self.withdrawn.push(cert.as_raw().to_vec().into());
        }
        Ok(())
    }

    /// The certificates of the CA file.
    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// The first expiry among the CAs that have vouched for the other side of a connection.
    pub(crate) fn expiry_in_use(&self) -> Option<Expiry> {
        let certificates = self.certificates.iter().zip(&self.is_in_use);
        let in_use = certificates.filter(|(_, is_in_use)| is_in_use.load(Ordering::Relaxed));
        in_use.filter_map(|(ca, _)| Expiry::of_renewals(ca, &self.certificates)).min()
    }

    /// When the first revocation list expires, in seconds since 1970.
    pub(crate) fn revocations_expire_s(&self) -> Option<i64> {
        self.revocations.expire_s()
    }

    /// The CA names that are sent to a client, to help it choose among its certificates.
    pub(super) fn issuers(&self) -> Vec<DistinguishedName> {
        let issuer = |cert: X509Certificate<'_>| {
            let name = if x509::is_ca(&cert) { cert.subject() } else { cert.issuer() };
            DistinguishedName::from(name.as_raw().to_vec())
        };
        parse_all(&self.certificates).map(issuer).collect()
    }

    /// The certificates of the file that are not trusted at `now_s`, each with the reason.
    pub(crate) fn unusable(&self, now_s: i64) -> impl Iterator<Item = String> {
        parse_all(&self.certificates).filter_map(move |cert| {
            let weakness = x509::key(&cert).check().map_err(Flaw::Key);
            let flaw = x509::check_dates(&cert, now_s).and(weakness).err()?;
            Some(format!("the certificate {:?} {flaw}", cert.subject().to_string()))
        })
    }

    pub(super) fn is_revoked(&self, certificate: &X509Certificate<'_>) -> bool {
        self.withdrawn.iter().any(|withdrawn| **withdrawn == *certificate.as_raw())
            || self.revocations.contain(certificate)
    }

    /// Checks everything but the names of `certificate`.
    pub(crate) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let fields = x509::parse(certificate)?;
        let stand_ins = StandIns::new(certificate, intermediates)?;
        x509::check(&fields, usage, now_s)?;
        if self.is_revoked(&fields) {
            return Err(Flaw::Revoked.into());
        }
        let leaf = EndEntityCert::try_from(stand_ins.leaf()).map_err(Flaw::from)?;
        if self.certificates.contains(certificate) {
            return Ok(());
        }
        x509::check_algorithm(&fields)?;
        let refusal = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            self.check_chain(certificate, path, &stand_ins, usage, now_s).map_err(|why| {
                refusal.set(Some(why));
                // Let `webpki` try other chains: the CA file may also hold a renewed certificate of
                // this CA.
                webpki::Error::UnknownIssuer
            })
        };
        let algorithms = stand_ins.algorithms();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();
        let anchors = &self.anchors;
        let check_path = Some(&check_path as _);
        let sent = stand_ins.intermediates();
        leaf.verify_for_usage(&algorithms, anchors, &sent, now, AnyUsage, None, check_path)
            .map(drop)
            .map_err(|error| {
                let found = || self.flawed_issuer(&fields, intermediates, usage, now_s);
                refusal.take().or_else(found).unwrap_or_else(|| Flaw::from(error).into())
            })
    }

    /// Checks the issuers of a chain whose signatures are verified, and their constraints.
    fn check_chain(
        &self,
        leaf: &[u8],
        path: &VerifiedPath<'_>,
        stand_ins: &StandIns<'_>,
        usage: Usage,
        now_s: i64,
    ) -> Result<(), Refusal> {
        let place = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let trusted = place.map(|place| &*self.certificates[place]);
        let sent = path.intermediate_certificates().map(|sent| stand_ins.original(&sent.der()));
        let mut chain = vec![x509::parse(leaf)?];
        for issuer in sent.chain([trusted]) {
            let issuer = x509::parse(issuer.ok_or(Flaw::UnknownIssuer)?)?;
            let of_issuer = |flaw| Refusal::Issuer(issuer.subject().to_string(), flaw);
            let revoked = if self.is_revoked(&issuer) { Err(Flaw::Revoked) } else { Ok(()) };
            let checked = revoked.and(x509::check_issuer(&issuer, chain.len() - 1, usage, now_s));
            checked.map_err(of_issuer)?;
            name_constraints::check(&issuer, &chain).map_err(|flaw| match flaw {
                Flaw::NameConstraint => flaw.into(),
                _ => of_issuer(flaw),
            })?;
            chain.push(issuer);
        }
        policies::check(&chain[..chain.len() - 1])?;
        if let Some(place) = place {
            self.is_in_use[place].store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The likely reason that no chain was found, for the log.
    fn flawed_issuer(
        &self,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now_s: i64,
    ) -> Option<Refusal> {
        let sent = parse_all(intermediates).filter(|cert| cert.subject() != cert.issuer());
        let sent = sent.map(|cert| (x509::check_algorithm(&cert), cert));
        let trusted = parse_all(&self.certificates).filter(|cert| cert.subject() == leaf.issuer());
        sent.chain(trusted.map(|cert| (Ok(()), cert))).find_map(|(algorithm, cert)| {
            let flaw = algorithm.and(x509::check_issuer(&cert, 0, usage, now_s)).err()?;
            Some(Refusal::Issuer(cert.subject().to_string(), flaw))
        })
    }
}

/// Makes `webpki` accept any extended key usage. [`x509::check`] checks usages instead, because it
/// also supports `anyExtendedKeyUsage`.
struct AnyUsage;

impl ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}
