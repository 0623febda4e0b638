//! Renders the tables of `docs/lab-reference.md` from the faults, the rules and the options, and
//! tests that the page has them.

use super::check::Rule;
use super::etcd::options::ClusterArgs;
use super::faults::{Action, Kind, Need, Usual};
use super::plan::{ApplicationArgs, RunArgs};
use clap::builder::PossibleValue;
use clap::{Arg, Args, Command, ValueEnum};
use harness::generated::assert_table;

const PAGE: &str = "docs/lab-reference.md";

/// A text of `--help` as Markdown, with its options, variables and examples as code.
fn markdown(help: &str) -> String {
    let marked = help.split(' ').map(|word| {
        let name = word.trim_end_matches(['.', ',', ';', ':', ']']);
        let is_code = name.starts_with(['-', '$']) || name.contains(':');
        if is_code { word.replacen(name, &format!("`{name}`"), 1) } else { word.to_owned() }
    });
    marked.collect::<Vec<_>>().join(" ")
}

fn name_of(value: &impl ValueEnum) -> String {
    format!("`{}`", value.to_possible_value().unwrap().get_name())
}

fn fault_row(kind: Kind) -> Vec<String> {
    let row = kind.row();
    let need = match row.need {
        _ if kind.action().is_some_and(Action::needs_container) => "`--compose`",
        Need::Nothing => "nothing",
        Need::Cluster => "an application that uses etcd",
        Need::RaftNode => "an application that uses etcd, and no `--etcd`",
        Need::Login => "`--login`",
    };
    let usual = match row.usual {
        Usual::Always => "yes",
        Usual::Alone => "only with a single instance",
        Usual::Fronted => "only if the project has a further container",
        Usual::Never => "no",
    };
    let target = format!("`{}`", kind.default_target());
    vec![name_of(&kind), name_of(&row.group), kind.help(), target, need.into(), usual.into()]
}

fn option_row(option: &Arg) -> Vec<String> {
    let choices: Vec<_> = option.get_possible_values();
    let value = match option.get_value_names() {
        _ if !option.get_action().takes_values() => String::new(),
        Some([name]) if choices.is_empty() || option.is_hide_possible_values_set() => {
            format!(" {name}")
        }
        _ => format!(
            " {}",
            choices.iter().map(PossibleValue::get_name).collect::<Vec<_>>().join("|")
        ),
    };
    let name = option.get_long().map_or("-- COMMAND…".into(), |long| format!("--{long}{value}"));
    let help = markdown(&option.get_help().unwrap().to_string());
    let (meaning, default) = match (help.split_once(" [default: "), option.get_default_values()) {
        (Some((meaning, default)), _) => (meaning, default.trim_end_matches(']').to_owned()),
        (None, [default]) => (&*help, format!("`{}`", default.display())),
        (None, _) => (&*help, String::new()),
    };
    vec![format!("`{name}`"), meaning.to_owned(), default]
}

fn assert_options<A: Args>(subject: &str) {
    let command = A::augment_args(Command::new("lab"));
    let shown = command.get_arguments().filter(|option| !option.is_hide_set());
    assert_table(PAGE, &[subject, "meaning", "default"], shown.map(option_row));
}

/// One test has all tables, because each rewrites the page when it is told to update.
#[test]
fn docs_contain_the_current_faults_findings_and_options() {
    let heads = ["fault", "group", "effect", "default target", "needs", "played by `usual`"];
    assert_table(PAGE, &heads, Kind::value_variants().iter().copied().map(fault_row));

    for (subject, is_of_probes) in
        [("finding of the probes", true), ("finding of the traffic", false)]
    {
        let rules = Rule::value_variants().iter();
        let rows = rules.filter(|rule| rule.needs_no_traffic() == is_of_probes).map(|rule| {
            let meaning = rule.to_possible_value().unwrap().get_help().unwrap().to_string();
            vec![name_of(rule), meaning]
        });
        assert_table(PAGE, &[subject, "what the lab has seen"], rows);
    }

    assert_options::<RunArgs>("option of the run");
    assert_options::<ApplicationArgs>("option of the application");
    assert_options::<ClusterArgs>("option of the cluster");
}
