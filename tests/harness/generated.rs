//! Checks that generated files are up to date: the man pages in `deploy/man`, which `clap_mangen`
//! renders, and the reference sections of the manual. With `UPDATE_GOLDENFILES=1`, a test rewrites
//! its file.

use std::fs;
use std::io::{self, Write};

use clap::Command;
use clap_mangen::Man;

/// Compares the man page of `program` with its file.
pub fn assert_man_page(program: Command) {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let path = format!("deploy/man/{}.1", program.get_name());
    assert_current(&path, &render(&program).expect("writing to a vector cannot fail"));
}

/// Asserts that, in the page at `path`, everything after the line `heading` equals `text`.
pub fn assert_section(path: &str, heading: &str, text: &str) {
    let page = fs::read_to_string(path).expect("the page can be read");
    let (before, _) = page.split_once(&format!("\n{heading}\n")).expect("the page has the heading");
    assert_current(path, &format!("{before}\n{heading}\n{text}"));
}

/// Asserts that the page at `path` has these `rows` in its table with these `heads`.
pub fn assert_table(path: &str, heads: &[&str], rows: impl Iterator<Item = Vec<String>>) {
    let page = fs::read_to_string(path).expect("the page can be read");
    let head = format!("\n| {} |\n|{}\n", heads.join(" | "), "---|".repeat(heads.len()));
    let (before, rest) = page.split_once(&head).expect("the page has the table's head");
    let after: String = rest.split_inclusive('\n').skip_while(|it| it.starts_with('|')).collect();
    let lines = rows.map(|cells| {
        let cells: Vec<_> = cells.iter().map(|cell| cell.replace('|', r"\|")).collect();
        format!("| {} |\n", cells.join(" | "))
    });
    assert_current(path, &format!("{before}{head}{}{after}", lines.collect::<String>()));
}

fn assert_current(path: &str, text: &str) {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        fs::write(path, text).expect("the file can be written");
    }
    let is_current = fs::read_to_string(path).is_ok_and(|stored| stored == text);
    assert!(is_current, "{path} is out of date: run this test with UPDATE_GOLDENFILES=1");
}

/// Renders one man page for all commands. It has no version, so that a release does not change it.
fn render(program: &Command) -> io::Result<String> {
    let (man, mut page) = (Man::new(program.clone()).source(program.get_name()), Vec::new());
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_options_section(&mut page)?;
    render_commands(program, &mut page)?;
    if let Some(text) = program.get_after_help() {
        let text = text.to_string().replace('\\', r"\e").replace('-', r"\-");
        writeln!(page, ".SH NOTES\n.nf\n{text}\n.fi")?;
    }
    let page = String::from_utf8(page).map_err(io::Error::other)?;
    // Each rendered section repeats roff's definition of an apostrophe. Keep only the first one.
    let is_kept = |(at, line): &(usize, &str)| *at < 2 || !line.contains(".ds Aq");
    Ok(page.lines().enumerate().filter(is_kept).flat_map(|(_, line)| [line, "\n"]).collect())
}

fn render_commands(parent: &Command, page: &mut Vec<u8>) -> io::Result<()> {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let (man, mut part) = (Man::new(command.clone()), Vec::new());
        man.render_description_section(&mut part)?;
        // Use clap's usage line, because clap_mangen's synopsis omits the values of options.
        let usage = command.clone().render_usage().to_string().replace('-', r"\-");
        writeln!(part, ".SH SYNOPSIS\n{}", usage.trim_start_matches("Usage: "))?;
        man.render_options_section(&mut part)?;
        let part = String::from_utf8_lossy(&part).replace(".SH DESCRIPTION\n", "");
        let name = command.get_bin_name().unwrap_or_default();
        write!(page, ".SH \"{name}\"\n{}", part.replace(".SH ", ".SS "))?;
        render_commands(command, page)?;
    }
    Ok(())
}
