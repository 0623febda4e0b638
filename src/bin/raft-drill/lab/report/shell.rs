//! Command lines that a user can paste into a shell.

use std::fmt::Write as _;

/// The command line of this process.
pub fn own_words() -> Vec<String> {
    std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect()
}

pub fn quoted(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "_-+=.,:/@%".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let mut quoted = String::from("'");
    for character in word.chars() {
        match character {
            '\'' => quoted.push_str(r"'\''"),
            // Escape control characters, which a terminal would interpret.
            _ if character.is_control() && character != '\n' => {
                write!(quoted, r"'$'{}''", character.to_string().as_bytes().escape_ascii())
                    .expect("writing to a String cannot fail");
            }
            _ => quoted.push(character),
        }
    }
    quoted + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_quoted_argument_reaches_a_bash_command_unchanged() {
        assert_eq!(quoted("--set=A=/b,c:1"), "--set=A=/b,c:1");
        for word in ["", "a b", "it's $HOME `id` \\", "two\nlines", "\u{1b}[2J\t", "ä*"] {
            let script = format!("printf %s {}", quoted(word));
            assert!(!script.contains('\u{1b}'));
            let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), word);
        }
    }
}
