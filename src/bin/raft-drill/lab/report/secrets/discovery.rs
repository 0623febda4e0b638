//! Finds the secrets in variables, command lines and files.

use super::redactor::{BYTES_MIN, url_passwords};
use percent_encoding::percent_decode_str;

/// A name is that of a secret if it contains one of these parts,
const PARTS: [&str; 7] =
    ["PASSWORD", "PASSWD", "PASSPHRASE", "SECRET", "TOKEN", "CREDENTIAL", "AUTHORIZATION"];
/// or if one of its words has one of these endings,
const ENDINGS: [&str; 8] = ["KEY", "KEYS", "PASS", "PWD", "PW", "AUTH", "SALT", "COOKIE"];
/// unless its last word says that the value only describes the secret.
const DESCRIPTIONS: [&str; 9] =
    ["FILE", "PATH", "DIR", "SOCK", "TTL", "TIMEOUT", "TYPE", "METHOD", "MODE"];
/// The shell's variables for folders.
const FOLDERS: [&str; 2] = ["PWD", "OLDPWD"];
/// The words after which a text has a token.
const SCHEMES: [&str; 2] = ["Bearer", "Basic"];
/// A shorter line of a secret file is taken for syntax.
const LINE_BYTES_MIN: usize = 8;

fn names_secret(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let mut words = name.split(|c: char| !c.is_ascii_alphabetic()).filter(|word| !word.is_empty());
    let is_description = words.clone().next_back().is_some_and(|last| DESCRIPTIONS.contains(&last));
    let has_ending = words.any(|word| ENDINGS.iter().any(|ending| word.ends_with(ending)));
    !is_description && (has_ending || PARTS.iter().any(|part| name.contains(part)))
}

/// Whether a value under `name` may be `USER:PASSWORD`, as for curl and etcdctl.
fn names_login(name: &str) -> bool {
    name == "-u" || name == "--user" || name == "ETCDCTL_USER"
}

pub fn in_variable(name: &str, value: &str) -> Vec<String> {
    if FOLDERS.contains(&name) {
        Vec::new()
    } else if !names_secret(name) {
        let password = value.split_once(':').filter(|_| names_login(name));
        in_text(value).into_iter().chain(password.map(|(_, password)| password.into())).collect()
    } else if (1..BYTES_MIN).contains(&value.len()) {
        // Such a value can be told from other text only beside its name.
        vec![format!("{name}={value}")]
    } else {
        in_content(value)
    }
}

/// `content` itself, its lines, and the secrets in it, because a program may print only a part.
pub fn in_content(content: &str) -> Vec<String> {
    let lines = content.lines().map(str::trim).filter(|line| line.len() >= LINE_BYTES_MIN);
    let all = lines.chain([content.trim()]).map(str::to_owned).chain(in_text(content));
    all.collect()
}

/// The passwords of URLs, and the values of flags and settings that have the name of a secret.
pub fn in_text(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for password in url_passwords(text) {
        let user = text[..password.start].rsplit('/').next().unwrap_or_default();
        let decoded = percent_decode_str(&text[password.clone()]).decode_utf8_lossy();
        // The whole login is what HTTP sends, in Base64.
        found.extend([format!("{user}{decoded}"), decoded.into(), text[password].into()]);
    }
    let is_separator = |c: char| c.is_whitespace() || "\"';&,?".contains(c);
    let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    for at in 0..words.len() {
        found.extend(of_setting(&words[at..]).or_else(|| of_login(words[at])).map(str::to_owned));
    }
    found.retain(|secret| !secret.starts_with('$'));
    found
}

/// The secret in the setting with which `words` begin.
fn of_setting<'w>(words: &[&'w str]) -> Option<&'w str> {
    let (name, value) = match *words {
        [scheme, token, ..] if SCHEMES.contains(&scheme) => return Some(token),
        [word, ..] if word.trim_end_matches('=').contains('=') => word.split_once('=')?,
        [name, ":" | "=", value, ..] => (name, value),
        [name, value, ..] if name.starts_with('-') || name.ends_with([':', '=']) => (name, value),
        _ => return None,
    };
    if names_login(name) {
        return Some(value.split_once(':')?.1);
    }
    // In commands and scripts, a plain `key` is usually a key of the store.
    let is_plain_key = name.trim_matches(['-', ':', '=']) == "key";
    let is_value = !value.starts_with('-') && !SCHEMES.contains(&value);
    // A message follows the name in `${PASSWORD:?message}`.
    let is_setting = !is_plain_key && !name.contains("${");
    (names_secret(name) && is_setting && is_value).then_some(value)
}

/// The password in an address that is no valid URL: one without a scheme, such as
/// `user:password@tcp(db)/shop`, or one whose password has a slash.
fn of_login(word: &str) -> Option<&str> {
    let (login, host) = word.rsplit_once('@')?;
    let (_, password) = login.rsplit("://").next()?.split_once(':')?;
    let is_port = password.split_once('/').is_some_and(|(port, _)| port.parse::<u16>().is_ok());
    (url_passwords(word).next().is_none() && !is_port && !host.starts_with("sha256:"))
        .then_some(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_is_secret_by_its_name() {
        let is_secret = |name: &str| in_variable(name, "value").contains(&"value".to_owned());
        for name in "PGPASSWORD db.password SECRET_KEY_BASE GH_TOKEN APIKEY KEY_2 MYSQL_PWD DB_PASS"
            .split(' ')
        {
            assert!(is_secret(name), "{name}");
        }
        for name in "PASSWORD_FILE TOKEN_TTL PWD KEYBOARD SSH_AUTH_SOCK PASSIVE HOST".split(' ') {
            assert!(!is_secret(name), "{name}");
        }
        assert_eq!(in_variable("PASSWORD", "abc"), ["PASSWORD=abc"]);
        assert_eq!(in_variable("ETCDCTL_USER", "root:abcd"), ["abcd"]);
    }

    #[test]
    fn secrets_are_found_in_addresses_commands_and_settings() {
        for (text, expected) in [
            ("postgres://shop:a%40b@db/shop", "shop:a@b a@b a%40b"),
            ("jdbc:mysql://db/shop?user=u&password=one&ssl=true", "one"),
            ("host=db password='one' user=u", "one"),
            ("Server=db;Pwd=one;", "one"),
            ("postgres://shop:o/ne@db/shop", "o/ne"),
            ("shop:one@tcp(db:3306)/shop", "one"),
            ("redis-server --requirepass one --api-key=two== --port 1", "one two=="),
            ("curl -u me:one -H 'Authorization: Bearer two'", "one two"),
            (r#"{"user": "u", "client_secret": "one"}"#, "one"),
            ("user: u\npassword: one\ntoken = two", "one two"),
            ("app --key leader --token-file /t --no-password --port 1 --token $T", ""),
            ("${PASSWORD:?database needs one}", ""),
            ("http://db:80/a@b etcd:v3.5@sha256:00", ""),
        ] {
            assert_eq!(in_text(text).join(" "), expected, "{text}");
        }
    }

    #[test]
    fn each_line_of_a_secret_file_is_a_secret() {
        let found = in_content("{\n  first-line\n  second-line\n}\n");
        assert_eq!(found, ["first-line", "second-line", "{\n  first-line\n  second-line\n}"]);
    }
}
