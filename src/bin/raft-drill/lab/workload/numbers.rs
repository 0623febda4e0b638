//! Parses the output of `--read`.

use crate::lab::history::ledger::{Counts, Number};
use crate::lab::report::secrets;
use serde_json::Value;

/// Larger numbers are refused, because many JSON libraries round them.
const NUMBER_MAX: Number = 1 << 53;
const SHOWN_CHARACTERS: usize = 40;

/// Counts the numbers in `output`, which are separated by white space or form a JSON array.
pub fn parse(output: &[u8]) -> Result<Counts, String> {
    let text = String::from_utf8_lossy(output);
    let text = text.trim_start_matches('\u{feff}').trim();
    let words: Vec<String> = if text.starts_with('[') {
        let items: Vec<Value> = serde_json::from_str(text).map_err(|_| refusal(text))?;
        let word = |item: Value| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
        items.into_iter().map(word).collect()
    } else {
        text.split_whitespace().map(str::to_owned).collect()
    };
    let mut counts = Counts::new();
    for word in words {
        let number = word.parse().ok().filter(|number| *number <= NUMBER_MAX);
        *counts.entry(number.ok_or_else(|| refusal(&word))?).or_default() += 1;
    }
    Ok(counts)
}

fn refusal(text: &str) -> String {
    let shown: String = secrets::redact(text).chars().take(SHOWN_CHARACTERS).collect();
    format!(
        "printed {shown:?}, which is not a number: print only the stored numbers, separated by \
         white space or as a JSON array"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_from_words_and_from_a_json_array() {
        for text in ["7 2 7", "\u{feff}2\r\n\r\n 7\t007\r\n", " [7,\n 2, 7]\n", r#"["2", "7", 7]"#]
        {
            assert_eq!(parse(text.as_bytes()), Ok([(2, 1), (7, 2)].into()), "{text:?}");
        }
        for text in ["", "\n", "[]"] {
            assert_eq!(parse(text.as_bytes()), Ok(Counts::new()), "{text:?}");
        }
    }

    #[test]
    fn other_output_is_refused_and_quoted() {
        for (text, quoted) in [
            ("1\n2\n(2 rows)", r#""(2""#),
            ("1,2", r#""1,2""#),
            ("[1, 2", r#""[1, 2""#),
            ("[1, null]", r#""null""#),
            ("null", r#""null""#),
            ("1.5", r#""1.5""#),
            ("-1", r#""-1""#),
            ("18446744073709551615", r#""18446744073709551615""#),
            ("\u{1b}[1m3", r#""\u{1b}[1m3""#),
        ] {
            let why = parse(text.as_bytes()).unwrap_err();
            assert!(why.starts_with(&format!("printed {quoted}, ")), "{why}");
        }
    }
}
