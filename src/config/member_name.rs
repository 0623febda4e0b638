//! A member's name: which texts are names, and how a name becomes part of a path.

use std::fmt::Write as _;

use super::environment::bare;
use super::fault::has_comment;
use super::member_id;

/// Every host name fits, and peers of every release accept twice as much.
const BYTES_MAX: usize = 255;

/// The stored configuration marks a replica by this suffix on its name (ADR 50).
const REPLICA_MARK: &str = " (replica)";

/// A file name is cut after this many bytes, which leaves room for the rest of a backup's name.
const FILE_NAME_BYTES_MAX: usize = 128;

/// Whether `character` breaks a line, reorders the text after it, or controls a terminal.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Checks a name. The error says what was expected.
pub(crate) fn parse(name: &str) -> Result<String, String> {
    if let Some(control) = name.chars().find(|character| is_control(*character)) {
        let code = u32::from(control);
        Err(format!("printable text: remove the control character U+{code:04X}"))
    } else if name.len() > BYTES_MAX {
        Err(format!("at most {BYTES_MAX} bytes of UTF-8: shorten the name"))
    } else if bare(name) != name {
        Err("a name without blanks or quotes around it: remove them".to_owned())
    } else if name.ends_with(REPLICA_MARK) {
        Err(format!(
            "a name that does not end with {REPLICA_MARK:?}, which marks replicas: remove it"
        ))
    } else {
        Ok(name.to_owned())
    }
}

/// The warning for a valid name that is probably not the intended one.
pub(super) fn warning(name: &str) -> Option<String> {
    has_comment(name).then(|| {
        format!(
            "the member's name is {name:?}, with all that follows `#`: a comment needs a line of \
             its own"
        )
    })
}

/// `name` as one visible component of a path, which a shell reads as one word. Different names give
/// different results.
///
/// Existing directories and backups have these names, so this function must never change.
pub(crate) fn file_name(name: &str) -> String {
    let mut encoded = String::new();
    for character in name.chars() {
        if encoded.len() >= FILE_NAME_BYTES_MAX {
            return format!("{encoded}~{:x}", member_id(name));
        }
        let is_plain = match character {
            '.' | '-' => !encoded.is_empty(),
            _ => character == '_' || character.is_ascii_alphanumeric() || !character.is_ascii(),
        };
        if is_plain {
            encoded.push(character);
        } else {
            write!(encoded, "%{:02X}", u32::from(character)).expect("a string takes any text");
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::Config;

    #[test]
    fn name_is_refused_with_its_cause_and_the_nearest_ordinary_name_is_not() {
        let (longest, too_long) = ("ü".repeat(127) + "a", "ü".repeat(128));
        for (refused, cause, accepted) in [
            ("a\tb", "U+0009", "a b"),
            ("a\u{1b}[31m", "U+001B", "a[31m"),
            ("a\u{85}b", "U+0085", "a\u{a0}b"),
            ("a\u{2028}b", "U+2028", "a\u{202f}b"),
            ("\u{202e}אב", "U+202E", "אב\u{200c}ג"),
            (&too_long, "255 bytes", &longest),
            ("\"a\"", "quotes", "a \"b\""),
            ("a (replica)", "marks replicas", "a (replica 1)"),
        ] {
            let expected = parse(refused).expect_err(refused);
            assert!(expected.contains(cause), "{expected}");
            assert_eq!(parse(accepted).as_deref(), Ok(accepted));
        }
    }

    #[test]
    fn name_that_seems_to_end_in_a_comment_causes_a_warning() {
        for (name, warnings) in [("node1 # the first", 1), ("rack#1", 0)] {
            let config = Config::from_pairs([("RAFT_NODE_NAME", name)]).expect("a valid name");
            assert_eq!((config.node_name.as_str(), config.warnings.len()), (name, warnings));
        }
    }

    #[test]
    fn default_data_directory_is_one_folder_in_data_and_is_unchanged_for_plain_names() {
        let longest_plain = "n".repeat(64);
        for (name, folder) in [
            ("_Node-1.eu", "_Node-1.eu"),
            (&longest_plain, &longest_plain),
            ("büro-1", "büro-1"),
            ("..", "%2E."),
            ("/etc", "%2Fetc"),
            ("%2Fetc", "%252Fetc"),
            ("-a $b", "%2Da%20%24b"),
        ] {
            let config = Config::from_pairs([("RAFT_NODE_NAME", name)]).expect("a valid name");
            assert_eq!(config.data_dir, Path::new("data").join(folder));
        }
    }

    #[test]
    fn long_names_that_differ_only_at_the_end_get_short_and_different_file_names() {
        let [one, other] = ["1", "2"].map(|end| file_name(&("/".repeat(254) + end)));
        assert!(one != other && one.len() < 150, "{one}");
    }
}
