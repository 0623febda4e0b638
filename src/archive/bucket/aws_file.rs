//! The syntax of AWS's shared files, `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;

/// The entries of a section, by their names in lower case. A nested entry has the name
/// `parent.name`, as in `s3.endpoint_url`.
pub(super) type Section = BTreeMap<String, String>;

/// The sections by their headings, such as `default` or `profile staging`.
pub(super) type Sections = BTreeMap<String, Section>;

/// The number of a line that is neither a heading, an entry nor a comment. An error never quotes
/// the line, which may hold a secret.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MalformedLine(pub(super) usize);

/// The most recent top-level entry. Following lines with more indentation are nested in it.
struct Parent {
    name: String,
    indentation: usize,
    has_value: bool,
}

/// Parses a file into its sections. If a section repeats an entry, the last value wins.
pub(super) fn parse(text: &str) -> Result<Sections, MalformedLine> {
    let mut sections = Sections::new();
    let (mut heading, mut parent) = (None, None::<Parent>);
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let (indentation, line) = (line.len() - line.trim_start().len(), line.trim());
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(rest) = line.strip_prefix('[') {
            let (inside, _comment) = rest.split_once(']').ok_or(MalformedLine(number))?;
            sections.entry(normal_heading(inside)).or_default();
            heading = Some(normal_heading(inside));
            parent = None;
            continue;
        }
        let section = heading.as_ref().and_then(|heading| sections.get_mut(heading));
        let section = section.ok_or(MalformedLine(number))?;
        let enclosing = parent.as_ref().filter(|parent| indentation > parent.indentation);
        match (entry(line), enclosing) {
            (Some((name, value)), Some(Parent { name: outer, has_value: false, .. })) => {
                section.insert(format!("{outer}.{name}"), value);
            }
            (Some((name, value)), _) => {
                let has_value = !value.is_empty();
                section.insert(name.clone(), value);
                parent = Some(Parent { name, indentation, has_value });
            }
            // Ignore a continuation line: none of the values that raft-node uses spans lines.
            (None, Some(_)) => {}
            (None, None) => return Err(MalformedLine(number)),
        }
    }
    Ok(sections)
}

/// Normalizes the spaces and quotes of a heading: `profile  "a b"` becomes `profile a b`.
fn normal_heading(inside: &str) -> String {
    match inside.trim().split_once(char::is_whitespace) {
        Some((kind, name)) => format!("{kind} {}", name.trim().trim_matches(['"', '\''])),
        None => inside.trim().to_owned(),
    }
}

/// The name and the value in `line`. A comment after the value needs a blank before it.
fn entry(line: &str) -> Option<(String, String)> {
    let (name, rest) = line.split_once(['=', ':'])?;
    let mut marks = rest.match_indices(['#', ';']).map(|(at, _)| at);
    let comment = marks.find(|at| rest[..*at].ends_with(char::is_whitespace));
    let value = &rest[..comment.unwrap_or(rest.len())];
    Some((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        let sections = parse(text).unwrap_or_else(|error| panic!("{text:?}: {error:?}"));
        let entries = sections.iter().flat_map(|(heading, section)| {
            section.iter().map(move |(name, value)| format!("[{heading}]{name}={value}"))
        });
        entries.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn aws_config_parser_accepts_comments_quotes_and_nested_or_repeated_entries() {
        for (text, expected) in [
            ("\u{feff}[a]\r\nRegion = r\r\n", "[a]region=r"),
            ("[profile a] # staging\nregion=r", "[profile a]region=r"),
            ("[ profile\t\"a b\" ];x\nregion: r", "[profile a b]region=r"),
            ("# x\n[a]\n; region=old\nregion = r # eu\n", "[a]region=r"),
            ("[a]\nkey = s=#;/+", "[a]key=s=#;/+"),
            ("[a]\n  one = 1\n  two = 2\n   three = 3", "[a]one=1 [a]three=3 [a]two=2"),
            ("[a]\ns3 =\n  url = u\n\n  n = 1\nr = 2", "[a]r=2 [a]s3= [a]s3.n=1 [a]s3.url=u"),
            ("[a]\nprocess = get\n  --json\nr = 2", "[a]process=get [a]r=2"),
            ("[a]\nx=1\ny=1\n[b]\n[a]\nx=2", "[a]x=2 [a]y=1"),
        ] {
            assert_eq!(shown(text), expected, "{text:?}");
        }
    }

    #[test]
    fn aws_config_parser_reports_the_number_of_a_malformed_line() {
        for (text, number) in [("[a]\nkey=1\n[b\nkey=2", 3), ("key=1", 1), ("[a]\n\nsecret", 3)] {
            assert_eq!(parse(text), Err(MalformedLine(number)), "{text:?}");
        }
    }
}
