//! Keeps an invalid server name (SNI) from failing a handshake.
//!
//! Clients send server names such as `host:2379`, `[::1]` or `etcd.0`. A member does not use the
//! name, and Go accepts any, but `rustls` always refuses these. So the SNI extension of each
//! `ClientHello` is changed to an unknown type, which `rustls` ignores. Both sides must hash and
//! sign the same bytes, so the type is restored wherever the message enters the transcript.

use std::borrow::Cow;

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::{CipherSuiteCommon, SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

const CLIENT_HELLO: u8 = 1;

/// The size of a `ClientHello`'s fixed fields: type, length, version and random number.
const FIXED_BYTES: usize = 38;

const SERVER_NAME: [u8; 2] = [0, 0];

/// The extension type that replaces `SERVER_NAME`. It is from the range for private use.
const HIDDEN: [u8; 2] = [0xff, 0xd7];

pub(super) fn hide(hello: &mut [u8]) {
    if let Some(at) = find(hello, SERVER_NAME) {
        hello[at..at + 2].copy_from_slice(&HIDDEN);
    }
}

/// Undoes [`hide`]: returns the handshake messages as the client sent them.
pub(super) fn restored(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut restored = Cow::Borrowed(messages);
    if let Some(at) = find(messages, HIDDEN) {
        restored.to_mut()[at..at + 2].copy_from_slice(&SERVER_NAME);
    }
    restored
}

/// Returns the offset of `extension` in the `ClientHello` at the start of `messages`, if present.
fn find(messages: &[u8], extension: [u8; 2]) -> Option<usize> {
    // The end of the field at `at`, which begins with a length of `width` bytes.
    let end = |at: usize, width: usize| {
        let length = messages.get(at..at + width)?.iter();
        Some(at + width + length.fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    if messages.first() != Some(&CLIENT_HELLO) {
        return None;
    }
    // The session id, the cipher suites and the compression methods precede the extensions.
    let extensions = [1, 2, 1].into_iter().try_fold(FIXED_BYTES, end)?;
    let (mut at, last) = (extensions + 2, end(extensions, 2)?.min(end(1, 3)?));
    while at < last {
        if messages.get(at..at + 2)? == extension {
            return Some(at);
        }
        at = end(at + 2, 2)?;
    }
    None
}

/// Wraps `suite` so that its transcript hashes the [`restored`] messages. Call it only once per
/// suite, because the result is leaked.
pub(super) fn suite(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Restoring(common.hash_provider))),
        ..*common
    };
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            let suite = Tls12CipherSuite { common: common(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let suite = Tls13CipherSuite { common: common(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
    }
}

struct Restoring<T>(T);

impl Hash for Restoring<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for Restoring<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, messages: &[u8]) {
        self.0.update(&restored(messages));
    }
}
