//! The user's project, as `docker compose config` prints it.
//!
//! Compose has merged the files, resolved the paths and variables, and written each setting in its
//! long form. A `$` stands doubled, so Compose can read the model again after a few repairs. The
//! lab reads the YAML, because Compose fails to print some projects as JSON.

use crate::shared::docker;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use yaml_rust2::{Yaml, YamlLoader};

/// Reads the `files`, with the profiles that the services in `wanted` need. `variables` are added
/// to the environment from which Compose interpolates.
pub fn read(
    files: &[PathBuf],
    wanted: &[&String],
    variables: &[(&str, String)],
) -> Result<Value, String> {
    let config = |profiles: &BTreeSet<&str>| -> Result<Value, String> {
        let mut command = docker::compose();
        for file in files {
            command.arg("--file").arg(file);
        }
        command.args(profiles.iter().map(|profile| format!("--profile={profile}")));
        command.arg("config").envs(variables.iter().cloned());
        config_of(&mut command).map(repaired)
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

/// Runs a `command` that prints a model.
pub fn config_of(command: &mut Command) -> Result<Value, String> {
    // The output is not trimmed, because it may end within a text of several lines.
    let output = command.output().map_err(|why| format!("cannot run Compose: {why}"))?;
    if !output.status.success() {
        return Err(format!("docker compose: {}", docker::complaint(&output.stderr)));
    }
    parse(&String::from_utf8_lossy(&output.stdout))
}

pub fn parse(yaml: &str) -> Result<Value, String> {
    let documents = YamlLoader::load_from_str(yaml)
        .map_err(|why| format!("`docker compose config` printed no YAML: {why}"))?;
    Ok(documents.into_iter().next().map_or(Value::Null, to_json))
}

fn to_json(yaml: Yaml) -> Value {
    match yaml {
        Yaml::String(text) => json!(text),
        Yaml::Integer(number) => json!(number),
        Yaml::Boolean(flag) => json!(flag),
        // Compose does not quote a text such as `1e999`, which is too large for a number.
        Yaml::Real(digits) => serde_json::from_str(&digits).unwrap_or(Value::String(digits)),
        Yaml::Array(all) => all.into_iter().map(to_json).collect(),
        Yaml::Hash(all) => {
            let name = |key| match to_json(key) {
                Value::String(name) => name,
                other => other.to_string(),
            };
            all.into_iter().map(|(key, value)| (name(key), to_json(value))).collect()
        }
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => Value::Null,
    }
}

/// Rewrites what Compose prints, but does not read.
fn repaired(mut model: Value) -> Value {
    let names: BTreeSet<_> = entries(&model["services"]).map(|(name, _)| name.clone()).collect();
    remove_extensions(&mut model);
    for (_, service) in entries_mut(&mut model["services"]) {
        remove_extensions(service);
        // An optional dependency stays in the model, although its profile is off.
        if let Some(needs) = service.get_mut("depends_on").and_then(Value::as_object_mut) {
            needs.retain(|name, _| names.contains(name));
        }
        if service["memswap_limit"] == "-1" {
            service["memswap_limit"] = json!(-1);
        }
        repair_limits(service);
        let Some(build) = service.get_mut("build") else { continue };
        remove_extensions(build);
        repair_limits(build);
        for key in build.get_mut("ssh").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some((id, path)) = text(key).split_once(": ").filter(|it| !it.0.contains('=')) {
                *key = json!(format!("{id}={path}"));
            }
        }
    }
    model
}

/// Compose omits a limit of 0.
fn repair_limits(owner: &mut Value) {
    let limits = owner.get_mut("ulimits").into_iter().flat_map(entries_mut);
    for limit in limits.filter_map(|(_, limit)| limit.as_object_mut()) {
        for bound in ["soft", "hard"] {
            limit.entry(bound).or_insert(json!(0));
        }
    }
}

/// An extension such as `x-bake` could make a build push its image.
fn remove_extensions(owner: &mut Value) {
    if let Some(settings) = owner.as_object_mut() {
        settings.retain(|key, _| !key.starts_with("x-"));
    }
}

/// A text of the model, as a container gets it.
pub fn literal(text: &str) -> String {
    text.replace("$$", "$")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_keeps_the_type_of_each_value() {
        let model = parse("a: [\"1\", 1, 0.5, 1e999, \"true\", true, null]\nb: |\n  x\n   y\n");
        let expected = json!({"a": ["1", 1, 0.5, "1e999", "true", true, null], "b": "x\n y\n"});
        assert_eq!(model, Ok(expected));
    }

    #[test]
    fn model_is_repaired_where_compose_cannot_read_its_own_output() {
        let zero = json!({"soft": 0, "hard": 0});
        for (key, printed, expected) in [
            ("depends_on", json!({"off": {}, "x-db": {}}), json!({"x-db": {}})),
            ("ulimits", json!({"core": {}, "nproc": 5}), json!({"core": zero, "nproc": 5})),
            ("memswap_limit", json!("-1"), json!(-1)),
            ("memswap_limit", json!("1024"), json!("1024")),
            ("build", json!({"ssh": ["default", "a: /k"]}), json!({"ssh": ["default", "a=/k"]})),
            ("build", json!({"ssh": ["a=/k: l"], "x-bake": {}}), json!({"ssh": ["a=/k: l"]})),
        ] {
            let model = repaired(json!({"services": {"app": {key: printed}, "x-db": {}}}));
            assert_eq!(model["services"]["app"], json!({key: expected}));
        }
    }
}
