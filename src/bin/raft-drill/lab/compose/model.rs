//! The user's project, as `docker compose config` prints it.
//!
//! Compose has merged the files, resolved the paths and variables, and written each setting in its
//! long form. A `$` stands doubled, so Compose can read the same JSON again.

use crate::shared::docker;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Reads the `files`, with the profiles that the services in `wanted` need. `variables` are added
/// to the environment from which Compose interpolates.
pub fn read(
    files: &[PathBuf],
    wanted: &[&String],
    variables: &[(&str, String)],
) -> Result<Value, String> {
    let config = |profiles: &BTreeSet<&str>| -> Result<Value, String> {
        let mut command = docker::compose()?;
        for file in files {
            command.arg("--file").arg(file);
        }
        command.args(profiles.iter().map(|profile| format!("--profile={profile}")));
        command.args(["config", "--format", "json"]).envs(variables.iter().cloned());
        serde_json::from_str(&docker::output(&mut command)?)
            .map_err(|why| format!("`docker compose config` printed no JSON: {why}"))
    };
    let usual = config(&BTreeSet::new())?;
    if wanted.iter().all(|name| usual["services"].get(name).is_some()) {
        return Ok(usual);
    }
    let Ok(whole) = config(&["*"].into()) else { return Ok(usual) };
    let active = std::env::var("COMPOSE_PROFILES").unwrap_or_default();
    let needed = wanted.iter().filter_map(|name| whole["services"][name]["profiles"][0].as_str());
    config(&needed.chain(active.split(',').filter(|name| !name.is_empty())).collect())
}

/// The entries of a JSON object. Any other value has none.
pub fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

pub fn entries_mut(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

/// The items of a JSON array. Any other value has none.
pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// The text of a JSON string. Any other value is empty.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn remove(object: &mut Value, key: &str) -> Option<Value> {
    object.as_object_mut()?.remove(key)
}

/// The number of containers of `service`.
pub fn replicas(service: &Value) -> usize {
    service["scale"].as_u64().or(service["deploy"]["replicas"].as_u64()).unwrap_or(1) as usize
}
