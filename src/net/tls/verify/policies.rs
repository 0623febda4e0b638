//! Checks certificate policies (RFC 5280 §6.1). As in Go, any policy is acceptable, and a chain
//! needs a policy only if one of its certificates requires it. So only the last level of the RFC's
//! policy tree has to be tracked.

use std::collections::BTreeSet;

use crate::net::tls::refusal::Flaw;

use super::der::{self, Element};
use super::x509::{self, Extension, X509Certificate};

type Oid<'a> = &'a [u8];

const ANY_POLICY: Oid<'static> = &[0x55, 0x1d, 32, 0];
const REQUIRE_EXPLICIT_POLICY: u8 = 0x80;
const INHIBIT_POLICY_MAPPING: u8 = 0x81;

/// Checks the policies of `chain`, which begins with the leaf and excludes the trust anchor.
pub(super) fn check(chain: &[X509Certificate<'_>]) -> Result<(), Flaw> {
    let mut state = State {
        valid: BTreeSet::from([ANY_POLICY]),
        until_required: usize::MAX,
        until_no_mapping: usize::MAX,
        until_no_any_policy: usize::MAX,
    };
    for (height, certificate) in chain.iter().enumerate().rev() {
        state.pass(certificate, height == 0).ok_or(Flaw::Malformed)?;
    }
    if state.until_required == 0 && state.valid.is_empty() { Err(Flaw::Policy) } else { Ok(()) }
}

/// The state while the chain is walked down to the leaf. Each `until_` field counts the
/// certificates that remain before its restriction applies.
struct State<'a> {
    valid: BTreeSet<Oid<'a>>,
    until_required: usize,
    until_no_mapping: usize,
    until_no_any_policy: usize,
}

impl<'a> State<'a> {
    /// Applies the next certificate to the state. `None` if an extension is malformed.
    fn pass(&mut self, certificate: &X509Certificate<'a>, is_leaf: bool) -> Option<()> {
        let is_counted = is_leaf || certificate.subject() != certificate.issuer();
        let mut next = BTreeSet::new();
        for entry in entries(certificate, Extension::Policies)? {
            let policy = der::fields(entry.whole)?.first()?.content;
            if policy != ANY_POLICY {
                next.extend(self.allows(policy).then_some(policy));
            } else if self.until_no_any_policy > 0 || !is_counted {
                next.extend(self.valid.iter().copied());
            }
        }
        self.valid = next;
        if !is_leaf {
            self.map(&entries(certificate, Extension::PolicyMappings)?)?;
        }
        for left in
            [&mut self.until_required, &mut self.until_no_mapping, &mut self.until_no_any_policy]
        {
            *left = left.saturating_sub(usize::from(is_counted));
        }
        for limit in entries(certificate, Extension::PolicyConstraints)? {
            match *limit.whole.first()? {
                REQUIRE_EXPLICIT_POLICY => lower(&mut self.until_required, limit),
                INHIBIT_POLICY_MAPPING => lower(&mut self.until_no_mapping, limit),
                _ => return None,
            }
        }
        for extension in x509::extensions(certificate, Extension::InhibitAnyPolicy) {
            lower(&mut self.until_no_any_policy, *der::split(extension.value)?.first()?);
        }
        Some(())
    }

    fn allows(&self, policy: Oid<'a>) -> bool {
        self.valid.contains(policy) || self.valid.contains(ANY_POLICY)
    }

    /// Replaces the issuer's policies by their equivalents in the subject's domain.
    fn map(&mut self, mappings: &[Element<'a>]) -> Option<()> {
        let mut mapped = self.valid.clone();
        let mut equivalents = Vec::new();
        for mapping in mappings {
            let [from, to] = der::fields(mapping.whole)?[..] else { return None };
            if [from.content, to.content].contains(&ANY_POLICY) {
                return None;
            }
            mapped.remove(from.content);
            if self.until_no_mapping > 0 && self.allows(from.content) {
                equivalents.push(to.content);
            }
        }
        mapped.extend(equivalents);
        self.valid = mapped;
        Some(())
    }
}

/// The elements of an extension that is a sequence.
fn entries<'a>(certificate: &X509Certificate<'a>, kind: Extension) -> Option<Vec<Element<'a>>> {
    let lists = x509::extensions(certificate, kind).map(|extension| der::fields(extension.value));
    Some(lists.collect::<Option<Vec<_>>>()?.concat())
}

fn lower(left: &mut usize, integer: Element<'_>) {
    let digit = |sum: usize, byte: &u8| sum.saturating_mul(256).saturating_add(usize::from(*byte));
    *left = (*left).min(integer.content.iter().fold(0, digit));
}
