//! `lab run --options FILE`: turns a YAML file of options into arguments, so that one parser checks
//! the file and the command line.

use crate::lab::report::secrets;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use yaml_rust2::{Yaml, YamlLoader};

/// The id of the option that names the file.
const OPTIONS: &str = "options";
/// The id of the application's command, which is also its key in the file.
const COMMAND: &str = "command";
/// A path in the file begins at the file's folder, so that a run works from any folder.
const PATH_OPTIONS: [&str; 2] = ["compose", "report"];
/// Each of these options on the command line replaces both in the file.
const WRITES: [&str; 2] = ["write", "writer"];
/// Further arguments come before those of the user, after `raft-drill lab run`.
const RUN: [&str; 2] = ["lab", "run"];
const QUOTING: &str = "If a command contains `: `, or begins with a bracket or a quote, put it on \
                       the next line, indented, after `write: |`";

/// A command line that includes the options of its file.
pub struct Arguments {
    pub words: Vec<OsString>,
    pub file: Option<PathBuf>,
}

/// The arguments of one file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Additions {
    options: Vec<OsString>,
    command: Vec<String>,
}

/// Adds the options of the file that `words` name. An option in `words` replaces that of the file.
pub fn complete(program: &Command, mut words: Vec<OsString>) -> Result<Arguments, String> {
    // The words alone may lack what the file has.
    let lenient = program.clone().ignore_errors(true).try_get_matches_from(&words).ok();
    let given = lenient
        .as_ref()
        .and_then(|all| RUN.iter().try_fold(all, |it, name| it.subcommand_matches(name)));
    let Some((given, file)) = given.and_then(|it| Some((it, it.get_one::<PathBuf>(OPTIONS)?)))
    else {
        return Ok(Arguments { words, file: None });
    };
    let run = RUN.iter().try_fold(program, |it, name| it.find_subcommand(name));
    let additions = std::fs::read_to_string(file)
        .map_err(|why| why.to_string())
        .and_then(|text| read(&text, &file.with_file_name(""), run.expect("it has matched"), given))
        .map_err(|why| format!("--options {:?}: {why}", file.display().to_string()))?;
    let start = words.iter().position(|word| word == RUN[1]).expect("it has matched") + 1;
    words.splice(start..start, additions.options);
    words.extend((!additions.command.is_empty()).then(|| "--".into()));
    words.extend(additions.command.into_iter().map(OsString::from));
    Ok(Arguments { words, file: Some(file.clone()) })
}

fn read(text: &str, folder: &Path, run: &Command, given: &ArgMatches) -> Result<Additions, String> {
    secrets::search_text(text);
    let documents =
        YamlLoader::load_from_str(text.trim_start_matches('\u{feff}')).map_err(|why| match why
            .marker()
            .line()
        {
            line if why.info().contains("duplicated key") => {
                format!("a key appears for the second time near line {line}: keep only one")
            }
            line => format!("line {line} is no valid YAML: {}. {QUOTING}", why.info()),
        })?;
    let [Yaml::Hash(settings)] = &documents[..] else {
        return Err("write one option on each line, as in `service: db1,db2`".to_owned());
    };
    let mut additions = Additions::default();
    for (key, value) in settings {
        let key = scalar(key).unwrap_or_default();
        if key == "services" && value.is_hash() {
            return Err("this is a compose file: give it to --compose".to_owned());
        }
        let option = find(run, &key)?;
        let values = values(option, value).map_err(|why| format!("the key {key} {why}"))?;
        secrets::search_text(&values.join(" "));
        let is_given = |id: &str| given.value_source(id) == Some(ValueSource::CommandLine);
        if is_given(option.get_id().as_str())
            || WRITES.contains(&&*key) && WRITES.into_iter().any(is_given)
        {
            continue;
        }
        if key == COMMAND {
            additions.command = values;
            continue;
        }
        for value in values {
            let mut word = OsString::from(format!("--{key}"));
            if PATH_OPTIONS.contains(&&*key) && !value.contains("://") {
                word.extend(["=".as_ref(), folder.join(value).as_os_str()]);
            } else if option.get_action().takes_values() {
                word.push(format!("={value}"));
            }
            additions.options.push(word);
        }
    }
    Ok(additions)
}

fn find<'c>(run: &'c Command, key: &str) -> Result<&'c Arg, String> {
    let name = |option: &'c Arg| option.get_long().unwrap_or(option.get_id().as_str());
    let known = || run.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != OPTIONS);
    known().find(|option| name(option) == key).ok_or_else(|| {
        let bare = key.trim_start_matches('-');
        let distance = |other: &&str| strsim::damerau_levenshtein(bare, other);
        let nearest = known().map(name).min_by_key(distance).filter(|it| distance(it) <= 3);
        format!(
            "there is no option {key:?}{}. The keys are the options of `raft-drill lab run \
             --help`, without their dashes",
            nearest.map_or_default(|name| format!(", but there is {name:?}"))
        )
    })
}

/// One value for each time that `option` is to be given. The error completes "the key NAME".
fn values(option: &Arg, value: &Yaml) -> Result<Vec<String>, String> {
    let is_list = matches!(option.get_action(), ArgAction::Append);
    let items = || value.as_vec()?.iter().map(scalar).collect::<Option<Vec<_>>>();
    match value {
        _ if !option.get_action().takes_values() => {
            let is_set = value.as_bool().ok_or("needs true or false")?;
            Ok(is_set.then(String::new).into_iter().collect())
        }
        _ if option.get_id() == COMMAND => {
            items().ok_or_else(|| "needs a list, as in [python3, app.py]".to_owned())
        }
        Yaml::Null => Err("has no value".to_owned()),
        _ if is_list && let Some(items) = items() => Ok(items),
        _ if option.get_id() == "scenario"
            && let Some(items) = items() =>
        {
            Ok(vec![items.join(",")])
        }
        _ => scalar(value).map(|it| vec![it]).ok_or(format!("needs one value. {QUOTING}")),
    }
}

/// A text of several lines ends with a line break, which a URL or a number must not have.
fn scalar(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.trim_end_matches('\n').to_owned()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::LabArgs;
    use clap::Args as _;

    /// The words that `text` adds to `raft-drill lab run --options FILE` and the `more` words.
    fn added(text: &str, more: &str) -> Result<String, String> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("lab.yml").display().to_string();
        std::fs::write(&file, text).unwrap();
        let program = Command::new("drill").subcommand(LabArgs::augment_args(Command::new("lab")));
        let own =
            ["drill", "lab", "run", "--options", &file].into_iter().chain(more.split_whitespace());
        let Arguments { words, .. } = complete(&program, own.map(OsString::from).collect())?;
        program.try_get_matches_from(&words).map_err(|why| why.to_string())?;
        let words =
            words.join("|".as_ref()).to_string_lossy().replace(&format!("--options|{file}"), "");
        let words = words.replace(&folder.path().display().to_string(), "DIR").replace("||", "|");
        Ok(words.trim_start_matches("drill|lab|run").trim_matches('|').to_owned())
    }

    #[test]
    fn file_gives_its_options_as_typed_and_the_command_line_replaces_them() {
        let both = "compose: [a.yml, /b.yml]\nservice: [a, b]\n";
        for (text, more, expected) in [
            (both, "", "--compose=DIR/a.yml|--compose=/b.yml|--service=a|--service=b"),
            (both, "--service c", "--compose=DIR/a.yml|--compose=/b.yml|--service|c"),
            ("\u{feff}seed: 7\r\ncommand: [app, 1]\r\n", "", "--seed=7|--|app|1"),
            ("command: [app]\nseed: 7", "--seed=8 -- other", "--seed=8|--|other"),
            ("strict: true\ntls: false", "-- app", "--strict|--|app"),
            ("scenario: [kill, reset]", "-- app", "--scenario=kill,reset|--|app"),
            (
                "write: put 'a b' \"$LAB_NUMBER\"",
                "-- app",
                "--write=put 'a b' \"$LAB_NUMBER\"|--|app",
            ),
            (
                "writer: |\n  a: b\n  c\nwrite-rate: 2.5",
                "-- app",
                "--writer=a: b\nc|--write-rate=2.5|--|app",
            ),
            ("write: put", "--writer=cat -- app", "--writer=cat|--|app"),
            ("ready: :8000/a", "-- app", "--ready=:8000/a|--|app"),
        ] {
            assert_eq!(added(text, more).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn wrong_file_is_refused_with_its_cause() {
        for (text, part) in [
            ("write_rate: 5", r#"no option "write_rate", but there is "write-rate""#),
            ("--seed: 5", r#"there is "seed""#),
            ("colour-of-the-page: 5", r#"no option "colour-of-the-page". The keys"#),
            ("options: other.yml", "no option"),
            ("write: x\nwrite-rate: fast", "invalid value 'fast'"),
            ("seed: 1\nseed: 2", "second time near line 2"),
            ("services: {db: {}}", "give it to --compose"),
            ("write: put a: b", "`write: |`"),
            ("write: [a]", "the key write needs one value"),
            ("write:", "the key write has no value"),
            ("strict: yes", "needs true or false"),
            ("command: app -v", "needs a list"),
            ("--seed 5", "one option on each line"),
            ("", "one option on each line"),
        ] {
            let why = added(text, "-- app").unwrap_err();
            assert!(why.contains(part), "{text}: {why}");
        }
    }
}
