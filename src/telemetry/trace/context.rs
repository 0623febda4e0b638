//! The header `traceparent` (W3C Trace Context), which says to which trace a call belongs, and
//! whether to record it.

use std::num::{NonZeroU64, NonZeroU128};

use http::HeaderMap;

const TRACEPARENT: &str = "traceparent";

/// The `traceparent` version number that the W3C specification declares invalid.
const INVALID: u128 = 0xff;

/// The flag that says that the caller records the trace.
const SAMPLED: u128 = 1;

/// A caller's W3C trace context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) trace: NonZeroU128,
    /// The id of the caller's span. It becomes the parent of the span that this member records.
    pub(super) span: NonZeroU64,
    /// Whether the caller records the trace.
    pub(super) is_sampled: bool,
}

impl Caller {
    /// Parses the `traceparent` header. None if it is missing or malformed.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(TRACEPARENT)?.to_str().ok()?)
    }

    /// Parses a `traceparent` value. Extra trailing fields are allowed only in versions after 0.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let mut number = |digits| hex(parts.next()?, digits);
        let (version, trace, span, flags) = (number(2)?, number(32)?, number(16)?, number(2)?);
        if version == INVALID || (version == 0 && parts.next().is_some()) {
            return None;
        }
        Some(Self {
            trace: NonZeroU128::new(trace)?,
            span: NonZeroU64::new(u64::try_from(span).ok()?)?,
            is_sampled: flags & SAMPLED != 0,
        })
    }
}

/// Parses a fixed number of lower-case hexadecimal digits.
fn hex(text: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() != digits || !text.bytes().all(is_digit) {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const SPAN: &str = "b7ad6b7169203331";

    #[test]
    fn valid_traceparent_header_is_parsed_into_a_trace_context() {
        for (text, is_sampled) in [
            (format!("00-{TRACE}-{SPAN}-01"), true),
            (format!("00-{TRACE}-{SPAN}-00"), false),
            (format!("00-{TRACE}-{SPAN}-03"), true),
            (format!("cc-{TRACE}-{SPAN}-01-what-follows"), true),
        ] {
            let caller = Caller::parse(&text).expect("well-formed");
            assert_eq!(format!("{:032x}", caller.trace), TRACE);
            assert_eq!(format!("{:016x}", caller.span), SPAN);
            assert_eq!(caller.is_sampled, is_sampled, "{text}");
        }
    }

    #[test]
    fn malformed_traceparent_is_ignored() {
        let none = "0".repeat(32);
        for text in [
            String::new(),
            "-".repeat(55),
            format!("00-{TRACE}-{SPAN}"),
            format!("00-{TRACE}-{SPAN}-1"),
            format!("00-{TRACE}-{SPAN}-01-"),
            format!("ff-{TRACE}-{SPAN}-01"),
            format!("00-{none}-{SPAN}-01"),
            format!("00-{TRACE}-{}-01", &none[..16]),
            format!("00-{}-{SPAN}-01", TRACE.to_uppercase()),
            format!("00-+{}-{SPAN}-01", &TRACE[1..]),
            format!("00-{TRACE}{SPAN}-01"),
        ] {
            assert_eq!(Caller::parse(&text), None, "{text:?}");
        }
    }
}
