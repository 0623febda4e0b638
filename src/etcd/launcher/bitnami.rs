//! Translates the variables and defaults that the startup scripts of Bitnami's etcd image handle.

use std::path::Path;

use crate::config::{self, ROOT_PASSWORD, ROOT_PASSWORD_FILE};

use super::setting::{Setting, Settings};
use super::translation::Translation;
use super::{Environment, flags, members};

const PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";
const FROM_SNAPSHOT: &str = "ETCD_START_FROM_SNAPSHOT";
const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const DATA_DIR: &str = "ETCD_DATA_DIR";
/// Bitnami's image writes the variables with this prefix to its configuration file.
const FOR_FILE: &str = "ETCD_CFG_";
const LABEL: &str = "Bitnami's default";

/// Bitnami's variables that have the same prefix as etcd's own.
pub(super) const VARIABLES: [&str; 3] = [PASSWORD, PASSWORD_FILE, FROM_SNAPSHOT];

/// Whether the environment was written for Bitnami's image, which requires one of these variables.
fn is_image(environment: &Environment) -> bool {
    [PASSWORD, PASSWORD_FILE, ALLOW_NONE].iter().any(|name| environment.contains_key(*name))
}

/// The configuration file that Bitnami's image would pass to etcd. `root` is `/`, except in tests.
fn config_file(environment: &Environment, root: &Path) -> Option<String> {
    let file = root.join("opt/bitnami/etcd/conf/etcd.yaml");
    let is_default = is_image(environment) && !environment.contains_key("ETCD_CONFIG_FILE");
    (is_default && file.is_file()).then(|| file.display().to_string())
}

pub(super) fn add_config_file(settings: &mut Settings, environment: &Environment, root: &Path) {
    if let Some(value) = config_file(environment, root) {
        let flag = flags::find("config-file").expect("it is in the table");
        settings.entry(flag.name).or_insert(Setting { flag, value, label: LABEL.to_owned() });
    }
}

pub(super) fn translate(translation: &mut Translation, environment: &Environment, root: &Path) {
    let is_set = |name: &&str| environment.contains_key(*name);
    let is_yes = |name| {
        let value = environment.get(name)?.to_string_lossy();
        Some(config::switch(value.trim()) == Ok(true))
    };
    // The password file takes precedence over the password variable, as in Bitnami's image.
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
    if is_image(environment) {
        if config_file(environment, root).is_none() {
            translation.default_to("listen-client-urls", "http://0.0.0.0:2379", LABEL);
        }
        data_dir(translation, &root.join("bitnami/etcd"));
        refuse_variables_for_file(translation, environment);
    }
    if is_yes(FROM_SNAPSHOT) == Some(true) {
        if members::has_data(Path::new(&members::data_dir(translation))) {
            translation.warnings.push(format!("{FROM_SNAPSHOT} is ignored: the member has data"));
        } else if !is_set(&"RAFT_RESTORE") {
            translation.fail(format!(
                "{FROM_SNAPSHOT} is refused: set RAFT_RESTORE to the path of the snapshot file"
            ));
        }
    }
}

/// Selects the data directory so that existing data on Bitnami's `volume` is not overlooked.
/// Bitnami's image keeps its data there regardless of `ETCD_DATA_DIR`.
fn data_dir(translation: &mut Translation, volume: &Path) {
    if !volume.is_dir() {
        return;
    }
    let data = volume.join("data");
    let shown = data.display().to_string();
    translation.default_to("data-dir", &shown, LABEL);
    let named = members::data_dir(translation);
    if members::has_data(Path::new(&named)) || !members::has_data(&data) {
        return;
    }
    if translation.labels("RAFT_DATA_DIR") == [DATA_DIR] {
        let warning = format!(" is ignored, as in Bitnami's image: the data are in {shown}");
        translation.warn("data-dir", &warning);
        translation.unset("data-dir");
        translation.default_to("data-dir", &shown, LABEL);
    } else {
        let reason = format!(
            "the given data directory has no data, but {shown} does. Use {shown}, or move it \
             away"
        );
        translation.refuse("data-dir", &reason);
    }
}

fn refuse_variables_for_file(translation: &mut Translation, environment: &Environment) {
    for (name, value) in environment.iter().filter(|(name, _)| name.starts_with(FOR_FILE)) {
        if !config::injected_for_a_service(name, &value.to_string_lossy()) {
            let name = name.escape_debug();
            translation.fail(format!("{name} is refused: use etcd's own variable or config file"));
        }
    }
}
