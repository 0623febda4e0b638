//! The launcher: translates etcd's flags, `ETCD_*` variables and configuration file to `RAFT_*`.
//!
//! `input` collects the settings with etcd's precedence. `flags` defines whether a setting is
//! translated, ignored with a warning, or refused. `members` and `ports` translate the settings
//! that depend on each other. The result is parsed like a normal environment, so everything that
//! the launcher configures can also be set with `RAFT_*` variables. The launcher contacts no other
//! member.

mod bitnami;
mod config_file;
#[cfg(test)]
mod data_tests;
mod flags;
mod input;
mod members;
mod number;
mod ports;
mod setting;
#[cfg(test)]
mod tests;
mod translation;
mod url;
#[cfg(test)]
mod value_tests;
mod yaml;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use crate::config::{self, Config};

use input::{Command, ETCD_PREFIX};
use translation::Translation;

const USAGE: &str = "\
usage: etcd [FLAGS]                runs raft-node with etcd's flags and ETCD_* variables
       etcd --config-file FILE     the same with etcd's configuration file, and nothing else
       etcd --check [FLAGS]        says what a start would do with etcd's data, and writes nothing
       etcd --revert [FLAGS]       turns the data of a stopped member back into etcd's
       etcd --revert=FILE [FLAGS]  the same with the data of a backup
       etcd --print-env [FLAGS]    prints the equivalent RAFT_* variables
       etcd --version, --help";

/// The variables of a process.
type Environment = BTreeMap<String, OsString>;

/// The action that an etcd command line requests.
#[derive(Debug)]
pub enum Launch {
    /// Run a node. The configuration includes a warning for each ignored setting.
    Run(Box<Config>),
    /// Print the equivalent `RAFT_*` variables.
    PrintEnv {
        /// One `NAME=value` per line.
        variables: String,
        /// The warnings that the node would log.
        warnings: Vec<String>,
    },
    /// Run a command that starts no member: the dry run, or the revert to etcd.
    Check(Box<DryRun>),
    /// Print this help text.
    Help(String),
    /// Print the version.
    Version,
}

/// An operation on etcd's data directory that starts no member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Reports what a start with these settings would do (`--check`).
    Report,
    /// Converts the data back to etcd's format (`--revert`).
    Revert(RevertFlags),
}

/// The inputs that a revert needs in addition to the translated settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RevertFlags {
    /// The backup to convert, or `None` to convert the member's own data.
    pub(crate) backup: Option<PathBuf>,
    /// Whether the peers use TLS. `None` if no flag has a peer URL.
    pub(crate) is_https: Option<bool>,
    /// The original value of `RAFT_DATA_DIR`, before the translation overrides it.
    pub(crate) native_dir: Option<PathBuf>,
}

/// The settings for `--check` or `--revert`, which run without starting a member.
#[derive(Debug)]
pub struct DryRun {
    pub(crate) action: Action,
    /// Report lines that describe how each setting is treated.
    pub(crate) fates: Vec<String>,
    /// The resulting configuration, or one line for each error.
    pub(crate) config: Result<Config, String>,
}

impl DryRun {
    /// The dry run in a pod of the Helm chart. Such a pod starts without the launcher, so its
    /// variables are used untranslated.
    fn of_pod(environment: Environment) -> Self {
        let pairs = environment.into_iter().map(|(name, value)| (name.into(), value));
        let config = Config::for_this_process(pairs).map_err(|faults| faults.to_string());
        let mut fates = vec!["the RAFT_* variables of this pod".to_owned()];
        fates.extend(config.iter().flat_map(|config| config.warnings.clone()));
        Self { action: Action::Report, fates, config }
    }
}

/// Translates the `arguments` after the program's name, and the `environment`. The error has one
/// line for each problem.
pub fn launch(
    arguments: &[OsString],
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Launch, String> {
    let environment: Environment = environment
        .into_iter()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    launch_in(Path::new("/"), arguments, environment)
}

/// Like [`launch`], but looks for Bitnami's files below `root`.
fn launch_in(
    root: &Path,
    arguments: &[OsString],
    environment: Environment,
) -> Result<Launch, String> {
    let (command, mut flags) = input::parse_arguments(arguments)?;
    match command {
        Command::Help => return Ok(Launch::Help(help())),
        Command::Version => return Ok(Launch::Version),
        Command::Check if flags.is_empty() && environment.contains_key("RAFT_POD_VOLUME") => {
            return Ok(Launch::Check(Box::new(DryRun::of_pod(environment))));
        }
        Command::Run | Command::Check | Command::Revert(_) | Command::PrintEnv => {}
    }
    bitnami::add_config_file(&mut flags, &environment, root);
    let mut translation = input::collect(flags, &environment)?;
    bitnami::translate(&mut translation, &environment, root);
    let is_revert = matches!(command, Command::Revert(_));
    let is_https = members::translate(&mut translation, &environment, is_revert);
    let native_dir = environment.get("RAFT_DATA_DIR").map(PathBuf::from);
    ports::translate_clients(&mut translation);
    let config = translation.finish().and_then(|()| configure(&translation, environment));
    let action = match &command {
        Command::Check => Some(Action::Report),
        Command::Revert(backup) => {
            Some(Action::Revert(RevertFlags { backup: backup.clone(), is_https, native_dir }))
        }
        _ => None,
    };
    if let Some(action) = action {
        let mut fates = translation.fates();
        let warnings = config.as_ref().map_or(&translation.warnings, |config| &config.warnings);
        fates.extend_from_slice(warnings);
        return Ok(Launch::Check(Box::new(DryRun { action, fates, config })));
    }
    let config = config?;
    Ok(match command {
        Command::PrintEnv => {
            Launch::PrintEnv { variables: print_env(&translation), warnings: config.warnings }
        }
        _ => Launch::Run(Box::new(config)),
    })
}

/// Builds the configuration from the translated variables and the other `RAFT_*` variables.
/// Translated variables take precedence: an image may set `RAFT_DATA_DIR`, but etcd's flags
/// determine where the data is.
fn configure(translation: &Translation, mut environment: Environment) -> Result<Config, String> {
    let mut warnings = translation.warnings.clone();
    environment.retain(|name, _| !name.starts_with(ETCD_PREFIX));
    for (name, value) in &translation.variables {
        if environment.insert((*name).to_owned(), value.into()).is_some_and(|old| old != **value) {
            warnings.push(format!("{name} is ignored: etcd's settings and defaults override it"));
        }
    }
    let pairs = environment.into_iter().map(|(name, value)| (name.into(), value));
    let mut config = Config::for_this_process(pairs).map_err(|faults| {
        let lines = faults.iter().map(|fault| match &translation.labels(&fault.variable)[..] {
            [] => fault.to_string(),
            labels => format!("{fault} (from {})", labels.join(", ")),
        });
        lines.collect::<Vec<_>>().join("\n")
    })?;
    config.warnings.splice(..0, warnings);
    Ok(config)
}

fn print_env(translation: &Translation) -> String {
    let lines = config::VARIABLES.iter().filter_map(|config::Variable { name, .. }| {
        let value = translation.variables.get(name)?;
        Some(match *name {
            config::ROOT_PASSWORD => format!("# {name} is not shown"),
            _ => format!("{name}={value}"),
        })
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Whether `word` is one of etcd's flags, with its dashes.
pub(crate) fn is_flag(word: &str) -> bool {
    flags::find(word.trim_start_matches('-')).is_some()
}

fn help() -> String {
    let mut text = format!("{USAGE}\n\nFlags:");
    for row in flags::TABLE {
        let names: Vec<String> = row.flags().map(|flag| format!("--{}", flag.name)).collect();
        let treatment = row.treatment.to_string().replace('`', "");
        write!(text, "\n  {}\n      {treatment}", names.join("\n  "))
            .expect("writing to a string cannot fail");
    }
    text
}
