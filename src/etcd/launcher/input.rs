//! Collects etcd's settings. A configuration file replaces all other sources. Without a file, flags
//! take precedence over `ETCD_*` variables.

use std::ffi::OsString;
use std::path::PathBuf;

use crate::config;

use super::flags;
use super::setting::{Setting, Settings};
use super::translation::Translation;
use super::{Environment, bitnami, config_file};

pub(super) const ETCD_PREFIX: &str = "ETCD_";

#[derive(Clone, Debug)]
pub(super) enum Command {
    Run,
    Check,
    /// Reverts to etcd, from the given backup if there is one.
    Revert(Option<PathBuf>),
    PrintEnv,
    Help,
    Version,
}

/// Parses the arguments like Go's `flag` package: a flag has one or two dashes, a switch takes a
/// value only after `=`, and the last occurrence of a repeated flag wins.
pub(super) fn parse_arguments(arguments: &[OsString]) -> Result<(Command, Settings), String> {
    let text = |word: &OsString| {
        word.clone().into_string().map_err(|_| "a command-line argument is not valid UTF-8")
    };
    let mut words =
        arguments.iter().map(text).collect::<Result<Vec<_>, _>>()?.into_iter().peekable();
    let mut command = Command::Run;
    let mut settings = Settings::new();
    while let Some(word) = words.next() {
        if word == "--" {
            return words.next().map_or(Ok((command, settings)), |word| Err(positional(&word)));
        }
        let Some(bare) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
            return Err(positional(&word));
        };
        let (name, value) = bare.split_once('=').map_or((bare, None), |(n, v)| (n, Some(v)));
        match name {
            "h" | "help" => return Ok((Command::Help, settings)),
            "version" => return Ok((Command::Version, settings)),
            "check" | "print-env" | "revert"
                if matches!(command, Command::Revert(_))
                    || (name == "revert" && !matches!(command, Command::Run)) =>
            {
                return Err("give --revert only once, without --check or --print-env".to_owned());
            }
            "revert" if value == Some("") => {
                return Err("--revert= needs the path of a backup".to_owned());
            }
            "revert" => {
                let next = || words.next_if(|word| !word.starts_with('-'));
                let backup = value.map(str::to_owned).or_else(next).map(PathBuf::from);
                let checked = backup.as_deref().map_or(Ok(()), config::refuse_url);
                checked.map_err(|expected| format!("--revert: expected {expected}"))?;
                command = Command::Revert(backup);
            }
            "check" => command = Command::Check,
            "print-env" => command = Command::PrintEnv,
            _ => {
                let flag = flags::find(name).ok_or_else(|| unknown(name))?;
                let value = match value {
                    Some(value) => value.to_owned(),
                    None if !flag.takes_value => "true".to_owned(),
                    None => words.next().ok_or_else(|| format!("--{name} needs a value"))?,
                };
                settings.insert(flag.name, Setting { flag, value, label: format!("--{name}") });
            }
        }
    }
    Ok((command, settings))
}

fn positional(word: &str) -> String {
    match word {
        "gateway" | "grpc-proxy" => {
            format!("`etcd {word}` is not supported: use etcd's own binary for that command")
        }
        "true" | "false" => {
            format!("{word:?} is not a flag: write a boolean flag as --flag={word}")
        }
        _ => format!("{word:?} is not a flag; --help lists the flags"),
    }
}

fn unknown(name: &str) -> String {
    let hint = config::nearest(name, flags::all().map(|flag| flag.name))
        .map_or_else(|| "--help lists them".to_owned(), |near| format!("did you mean --{near}?"));
    format!("--{} is not a flag of etcd 3.4 to 3.7; {hint}", name.escape_debug())
}

/// Adds the `ETCD_*` variables to the `settings` from the command line. If a configuration file is
/// given, its settings replace both.
pub(super) fn collect(
    mut settings: Settings,
    environment: &Environment,
) -> Result<Translation, String> {
    let mut warnings = Vec::new();
    for (variable, value) in environment {
        let Some(name) = variable.strip_prefix(ETCD_PREFIX) else { continue };
        let Some(flag) = flags::find(&name.to_ascii_lowercase().replace('_', "-")) else {
            let is_expected = bitnami::VARIABLES.contains(&variable.as_str())
                || config::injected_for_a_service(variable, &value.to_string_lossy());
            if !is_expected {
                let variable = variable.escape_debug();
                warnings.push(format!("{variable} is ignored: etcd has no such flag"));
            }
            continue;
        };
        if let Some(Setting { label, .. }) = settings.get(flag.name) {
            warnings.push(format!("{variable} is ignored: {label} takes precedence"));
            continue;
        }
        let value = value.to_str().ok_or_else(|| format!("{variable} is not UTF-8"))?.to_owned();
        settings.insert(flag.name, Setting { flag, value, label: variable.clone() });
    }
    settings.retain(|_, setting| !setting.is_unset());
    if let Some(file) = settings.remove("config-file") {
        let replaced = std::mem::replace(&mut settings, config_file::read(&file, &mut warnings)?);
        warnings.extend(replaced.values().map(|Setting { label, .. }| {
            format!("{label} is ignored: as in etcd, only the configuration file counts")
        }));
    }
    Ok(Translation::new(settings, warnings))
}
