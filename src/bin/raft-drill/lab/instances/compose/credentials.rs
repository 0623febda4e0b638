//! Finds the project's secrets, so that the lab can redact them and the copy can have them.

use super::model::{entries, entries_mut, items, literal, text};
use super::mounts::{Examinations, SECTIONS};
use super::{model, mounts};
use crate::lab::report::secrets;
use crate::shared::docker;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

/// Includes are followed this deep, which also ends a cycle.
const DEPTH_MAX: usize = 8;

/// The values of variables, by their names.
pub type Variables = BTreeMap<String, String>;

/// The project, or a project that it includes. Each has its own `.env`.
pub struct Scope {
    directory: PathBuf,
    /// The files that replace `.env`.
    env_files: Vec<PathBuf>,
    /// The scope's own compose files, as the user wrote them.
    files: Vec<Value>,
    included: Vec<Scope>,
}

/// A setting that is one path, or a list of paths.
fn paths(setting: &Value, directory: &Path) -> Vec<PathBuf> {
    let all = items(setting).chain([setting]).filter_map(Value::as_str);
    all.map(|path| directory.join(path)).collect()
}

/// The paths of each `env_file` in `part`, which is a compose file or a part of one.
fn env_files_in(part: &Value) -> Vec<&str> {
    let setting = &part["env_file"];
    let own =
        items(setting).chain([setting]).filter_map(|it| it.get("path").unwrap_or(it).as_str());
    own.chain(entries(part).flat_map(|(_, inner)| env_files_in(inner))).collect()
}

impl Scope {
    /// Reads what Compose's model omits from the `files`. Their errors are left to Compose.
    pub fn of_project(files: &[PathBuf], directory: &Path) -> Self {
        Self::read(files, directory.to_owned(), Vec::new(), 0)
    }

    fn read(files: &[PathBuf], directory: PathBuf, env_files: Vec<PathBuf>, depth: usize) -> Self {
        let mut scope = Self { directory, env_files, files: Vec::new(), included: Vec::new() };
        let contents = files.iter().filter_map(|file| std::fs::read_to_string(file).ok());
        for file in contents.filter_map(|content| model::parse(&content).ok()) {
            for include in items(&file["include"]).filter(|_| depth < DEPTH_MAX) {
                let paths = |setting| paths(setting, &scope.directory);
                let files = paths(include.get("path").unwrap_or(include));
                let usual = files.first().map(|first| first.with_file_name(""));
                let Some(directory) = paths(&include["project_directory"]).pop().or(usual) else {
                    continue;
                };
                let env_files = paths(&include["env_file"]);
                scope.included.push(Self::read(&files, directory, env_files, depth + 1));
            }
            scope.files.push(file);
        }
        scope
    }

    /// Searches the user's files before Compose reads them, because Compose quotes a line that it
    /// cannot read, and because a variable may reach a command under no name.
    pub fn search(&self) {
        self.files.iter().for_each(search_model);
        let named = self.files.iter().flat_map(env_files_in).chain([".env"]);
        for file in named.map(|path| self.directory.join(path)).chain(self.env_files.clone()) {
            let content = std::fs::read_to_string(file).unwrap_or_default();
            for (name, value) in content.lines().filter_map(assignment) {
                secrets::search_variable(name, value);
            }
        }
        self.included.iter().for_each(Self::search);
    }

    /// The scopes from this one down to the one that defines `name` in its `section`.
    fn path_to(&self, section: &str, name: &str) -> Option<Vec<&Self>> {
        let defines_it = self.files.iter().any(|file| file[section].get(name).is_some());
        let below = self.included.iter().find_map(|scope| scope.path_to(section, name));
        let below = below.or_else(|| defines_it.then(Vec::new))?;
        Some([self].into_iter().chain(below).collect())
    }

    /// Asks Compose for the value of `variable`, because only Compose knows all rules of `.env`.
    fn value_of(&self, variable: &str) -> Result<Option<String>, String> {
        let question = json!({"services": {"a": {"image": "a", "environment": [variable]}}});
        let file = || -> io::Result<_> {
            let mut file = tempfile::tempfile()?;
            serde_json::to_writer(&mut file, &question)?;
            file.rewind().map(|()| file)
        };
        let mut command = docker::compose();
        command.args(["--file=-", "--project-name=a", "--project-directory"]).arg(&self.directory);
        for file in &self.env_files {
            command.arg("--env-file").arg(file);
        }
        command.arg("config").stdin(file().map_err(|why| format!("cannot write a file: {why}"))?);
        let answer = model::config_of(&mut command)?;
        Ok(answer["services"]["a"]["environment"][variable].as_str().map(literal))
    }

    /// Gives each secret and config of `model` that comes from a variable a new variable, and
    /// returns those. The copy includes no file, so Compose would miss an included `.env`.
    pub fn resolve_variables(&self, model: &mut Value) -> Result<Variables, String> {
        let mut variables = Variables::new();
        for section in SECTIONS {
            for (name, entry) in model.get_mut(section).into_iter().flat_map(entries_mut) {
                let Some(variable) = entry["environment"].as_str() else { continue };
                let scopes = self.path_to(section, name).unwrap_or_else(|| vec![self]);
                let mut values = scopes.iter().filter_map(|it| it.value_of(variable).transpose());
                let Some(value) = values.next().transpose()? else { continue };
                secrets::search_variable(variable, &value);
                search_content(section, &value);
                let own = format!("LAB_FILE_{}", variables.len());
                entry["environment"] = json!(own);
                variables.insert(own, value);
            }
        }
        Ok(variables)
    }
}

/// The name and the value in a line of `.env`, without interpolation.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=')?;
    let value = value.trim();
    let value = match value.chars().next()? {
        quote @ ('"' | '\'') => value[1..].split(quote).next()?,
        _ => value.split(" #").next()?,
    };
    Some((name.split_whitespace().next_back()?, value))
}

/// Searches all of `model`, or a part of it, for secrets.
pub fn search_model(model: &Value) {
    match model {
        Value::String(setting) => secrets::search_text(&literal(setting)),
        Value::Array(all) => {
            let words: Vec<_> = all.iter().map(text).collect();
            secrets::search_text(&literal(&words.join(" ")));
            all.iter().for_each(search_model);
        }
        _ => {}
    }
    for (key, part) in entries(model) {
        if ["environment", "args"].contains(&&**key) {
            let listed = items(part).filter_map(|it| text(it).split_once('='));
            for (name, value) in entries(part).map(|(name, it)| (&**name, text(it))).chain(listed) {
                secrets::search_variable(name, &literal(value));
            }
        }
        search_model(part);
    }
}

/// Searches the variables of the containers `ids`, which include those of their images.
pub async fn search_containers(ids: &[String]) -> Result<(), String> {
    let mut command = docker::command(&["container", "inspect", "--format={{json .Config.Env}}"]);
    command.args(ids);
    for line in docker::run(command).await?.lines() {
        let variables: Value = serde_json::from_str(line).map_err(|why| why.to_string())?;
        for (name, value) in items(&variables).filter_map(|it| text(it).split_once('=')) {
            secrets::search_variable(name, value);
        }
    }
    Ok(())
}

/// Searches the files of the secrets and configs.
pub fn search_files(model: &Value, examined: &Examinations) {
    for section in SECTIONS {
        let examinations = mounts::files(model, section).filter_map(|path| examined.get(path));
        for content in examinations.filter_map(|it| it.content.as_deref()) {
            search_content(section, content);
        }
    }
}

/// A secret is hidden as a whole, while a config may only hold secrets.
fn search_content(section: &str, content: &str) {
    if section == "secrets" {
        secrets::add_content(content);
    } else {
        secrets::search_text(content);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_of_an_env_file_gives_its_value_even_if_it_is_broken() {
        for line in ["A=b c", "export A = b c # note", "A='b c' # note", "A=\"b c"] {
            assert_eq!(assignment(line), Some(("A", "b c")), "{line}");
        }
    }

    #[test]
    fn secrets_are_found_in_any_part_of_the_model() {
        search_model(&json!({"services": {"token-service": {
            "environment": {"API_KEY": "in-$$variable", "HOST": "in-plain-sight"},
            "build": {"args": {"NPM_TOKEN": "in-argument"}},
            "command": ["serve", "--password", "in-command"],
            "healthcheck": {"test": ["CMD-SHELL", "curl -u me:in-check localhost"]},
        }}}));
        let shown = secrets::redact("in-$variable in-argument in-command in-check in-plain-sight");
        assert_eq!(shown, "[redacted] ".repeat(4) + "in-plain-sight");
    }

    #[test]
    fn secrets_are_found_in_files_that_compose_would_refuse() {
        let folder = tempfile::tempdir().unwrap();
        let project = json!({"services": {
            "a": {"env_file": "a.env", "environment": {"PASSWORD": "raw-${1"}},
            "b": {"env_file": [{"path": "b.env"}], "environment": ["KEY=raw-2", "HOST=raw-host"]},
        }});
        for (file, content) in [
            ("top.yml", &*project.to_string()),
            ("a.env", "A_KEY='raw-3"),
            ("b.env", "B_KEY=raw-4"),
            (".env", "C_KEY=raw-5"),
        ] {
            std::fs::write(folder.path().join(file), content).unwrap();
        }
        Scope::of_project(&[folder.path().join("top.yml")], folder.path()).search();
        let shown = secrets::redact("raw-${1 raw-2 raw-3 raw-4 raw-5 raw-host");
        assert_eq!(shown, "[redacted] ".repeat(5) + "raw-host");
    }

    #[test]
    fn secret_belongs_to_the_included_project_that_defines_it() {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        std::fs::create_dir(at("a")).unwrap();
        for (file, content) in [
            ("top.yml", "include: [a/a.yml]\nsecrets: {own: {}}"),
            ("a/a.yml", "include: [{path: [b.yml], env_file: b.env}]\nsecrets: {of_a: {}}"),
            ("a/b.yml", "include: [b.yml]\nsecrets: {of_b: {}}"),
        ] {
            std::fs::write(at(file), content).unwrap();
        }
        let top = Scope::of_project(&[at("top.yml")], folder.path());
        assert_eq!(top.path_to("secrets", "own").unwrap().len(), 1);
        assert_eq!(top.path_to("secrets", "of_a").unwrap()[1].directory, at("a"));
        assert_eq!(top.path_to("secrets", "of_b").unwrap()[2].env_files, [at("a/b.env")]);
        assert!(top.path_to("configs", "own").is_none());
    }
}
