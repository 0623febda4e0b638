//! The variables and defaults of Bitnami's etcd image, whose scripts ran before etcd itself.

use std::path::Path;

use crate::config::{self, ROOT_PASSWORD, ROOT_PASSWORD_FILE};

use super::Environment;
use super::translation::Translation;

const PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";
const FROM_SNAPSHOT: &str = "ETCD_START_FROM_SNAPSHOT";
const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const VOLUME: &str = "/bitnami/etcd";

/// Bitnami's variables that have the same prefix as etcd's own.
pub(super) const VARIABLES: [&str; 3] = [PASSWORD, PASSWORD_FILE, FROM_SNAPSHOT];

pub(super) fn translate(translation: &mut Translation, environment: &Environment) {
    let is_set = |name: &&str| environment.contains_key(*name);
    let is_yes = |name| {
        let value = environment.get(name)?.to_string_lossy();
        Some(config::switch(value.trim()) == Ok(true))
    };
    // As in Bitnami's image, the file wins.
    let sources = [(PASSWORD_FILE, ROOT_PASSWORD_FILE), (PASSWORD, ROOT_PASSWORD)];
    if let Some((name, variable)) = sources.into_iter().find(|(name, _)| is_set(name)) {
        match environment[name].to_str() {
            Some(value) => translation.set(variable, value),
            None => translation.fail(format!("{name} is not UTF-8")),
        }
    }
    let passwords = [PASSWORD, PASSWORD_FILE, ROOT_PASSWORD, ROOT_PASSWORD_FILE];
    if is_yes(ALLOW_NONE) == Some(false) && !passwords.iter().any(is_set) {
        translation.fail(format!("{ALLOW_NONE} is not `yes`, so {PASSWORD} must be set"));
    }
    if is_yes(FROM_SNAPSHOT) == Some(true) {
        translation.fail(format!("{FROM_SNAPSHOT} is refused: name the file in RAFT_RESTORE"));
    }
    if [PASSWORD, PASSWORD_FILE, ALLOW_NONE].iter().any(is_set) {
        const ORIGIN: &str = "Bitnami's default";
        translation.default_to("listen-client-urls", "http://0.0.0.0:2379", ORIGIN);
        if Path::new(VOLUME).is_dir() {
            translation.default_to("data-dir", &format!("{VOLUME}/data"), ORIGIN);
        }
    }
}
