//! Redacts passwords and tokens from everything that the lab prints, writes or serves.
//!
//! `discovery` finds the secrets in the user's settings, and the `redactor` replaces them. The
//! process has one redactor, because a message can quote a secret before any run exists. A text is
//! redacted before it is escaped or cut, so that no secret can break the format of a file.

mod discovery;
pub mod output;
mod redactor;

use redactor::Redactor;
use serde_json::Value;
use std::sync::{LazyLock, RwLock};

static REDACTOR: LazyLock<RwLock<Redactor>> = LazyLock::new(RwLock::default);

/// The fields of the lab's JSON whose values are the lab's own keywords, which programs compare.
const KEYWORD_FIELDS: [&str; 7] = ["outcome", "rule", "kind", "group", "role", "state", "system"];

fn add_all(secrets: impl IntoIterator<Item = impl AsRef<str>>) {
    let mut redactor = REDACTOR.write().expect("nothing panics with this lock");
    secrets.into_iter().for_each(|secret| redactor.add(secret.as_ref()));
}

pub fn add(secret: &str) {
    add_all([secret]);
}

/// Adds a secret of the project, which may be a whole file of keys or settings.
pub fn add_content(content: &str) {
    add_all(discovery::in_content(content));
}

/// Adds the secrets in a variable.
pub fn search_variable(name: &str, value: &str) {
    add_all(discovery::in_variable(name, value));
}

/// Adds the secrets in a command line, or in a file of settings.
pub fn search_text(text: &str) {
    add_all(discovery::in_text(text));
}

pub fn redact(text: &str) -> String {
    REDACTOR.read().expect("nothing panics with this lock").redact(text)
}

pub fn redact_json(mut json: Value) -> Value {
    redact_strings(&mut json);
    json
}

fn redact_strings(json: &mut Value) {
    match json {
        Value::String(text) => *text = redact(text),
        Value::Array(items) => items.iter_mut().for_each(redact_strings),
        Value::Object(fields) => {
            for (name, mut value) in std::mem::take(fields) {
                if !KEYWORD_FIELDS.contains(&&*name) {
                    redact_strings(&mut value);
                }
                // A quoted name is one of the application's keys.
                fields.insert(if name.starts_with('"') { redact(&name) } else { name }, value);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn redaction_of_json_keeps_its_names_numbers_and_keywords() {
        add_all(["marzipan", "90817263"]);
        let json = |word: &str| {
            let key = format!("{word:?}");
            json!({"marzipan": [{key: word}], "outcome": "marzipan", "to_ms": 90_817_263})
        };
        assert_eq!(redact_json(json("marzipan")), json("[redacted]"));
    }
}
