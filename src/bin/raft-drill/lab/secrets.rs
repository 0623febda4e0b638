//! Redacts passwords and tokens from everything that the lab prints, writes or serves.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// Shorter secrets are not redacted, because they would match ordinary words.
const BYTES_MIN: usize = 8;

#[derive(Clone, Default)]
pub struct Secrets {
    all: HashSet<Arc<str>>,
    /// The distinct lengths of the secrets. `redact` tries these few lengths instead of thousands
    /// of tokens.
    lengths: BTreeSet<usize>,
}

impl Secrets {
    pub fn add(&mut self, secret: &str) {
        if secret.len() >= BYTES_MIN {
            self.all.insert(secret.into());
            self.lengths.insert(secret.len());
        }
    }

    pub fn redact(&self, mut text: &str) -> String {
        let mut redacted = String::with_capacity(text.len());
        while let Some(next) = text.chars().next() {
            let is_secret = |end: &&usize| text.get(..**end).is_some_and(|a| self.all.contains(a));
            if let Some(length) = self.lengths.iter().rev().find(is_secret) {
                redacted.push_str("[redacted]");
                text = &text[*length..];
            } else {
                redacted.push(next);
                text = &text[next.len_utf8()..];
            }
        }
        redacted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_replaces_registered_secrets_and_leaves_other_text_unchanged() {
        let mut secrets = Secrets::default();
        for secret in ["token.12", "token.123", "a"] {
            secrets.add(secret);
        }
        let redacted = secrets.redact("ä=token.123,token.12. token.1 a");
        assert_eq!(redacted, "ä=[redacted],[redacted]. token.1 a");
    }
}
