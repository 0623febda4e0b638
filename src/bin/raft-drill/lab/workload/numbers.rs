//! Parses the output of `--read`.

use crate::lab::history::Number;
use crate::lab::report::secrets;
use serde_json::Value;

/// Larger numbers are refused, because many JSON libraries round them.
const NUMBER_MAX: Number = 1 << 53;
const SHOWN_CHARACTERS: usize = 40;
const COLUMNS_MAX: usize = 4;
const ROWS_MIN: usize = 3;

/// The numbers in `output`, in ascending order. They are separated by white space or commas, or
/// form a JSON array.
pub fn parse(output: &[u8]) -> Result<Vec<Number>, String> {
    let text = String::from_utf8_lossy(output);
    let text = text.trim_start_matches('\u{feff}').trim();
    let number =
        |word: &str| word.parse().ok().filter(|it| *it <= NUMBER_MAX).ok_or_else(|| refusal(word));
    let mut numbers: Vec<Number> = if text.starts_with('[') {
        let items: Vec<Value> = serde_json::from_str(text).map_err(|_| refusal(text))?;
        let of_item =
            |item: &Value| item.as_str().map_or_else(|| number(&item.to_string()), number);
        items.iter().map(of_item).collect::<Result<_, _>>()?
    } else if let Some(word) = text.split_whitespace().find(|word| word.ends_with(",000")) {
        return Err(refusal(word));
    } else {
        words(text).map(number).collect::<Result<_, _>>()?
    };
    numbers.sort_unstable();
    if is_table(text) && numbers.array_windows().any(|[first, second]| first == second) {
        let first = text.lines().next().unwrap_or_default();
        return Err(format!("printed a table with rows like {first:?}: print only one column"));
    }
    Ok(numbers)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty())
}

/// Whether each of many lines has a few numbers, and equally many. The ids of such rows would look
/// like doubled writes.
fn is_table(text: &str) -> bool {
    let widths = || text.lines().map(|line| words(line).count());
    let first = widths().next().unwrap_or_default();
    (2..=COLUMNS_MAX).contains(&first)
        && widths().all(|it| it == first)
        && widths().count() >= ROWS_MIN
}

fn refusal(text: &str) -> String {
    let shown: String = secrets::redact(text).chars().take(SHOWN_CHARACTERS).collect();
    format!(
        "printed {shown:?}, which is not a number: print only the stored numbers, separated by \
         white space or commas, or as a JSON array"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_from_words_from_commas_and_from_a_json_array() {
        let words = ["7 2 7", "\u{feff}2\r\n\r\n 7\t007\r\n", "7,2,7", "7, 2,\r\n7,\n"];
        for text in words.into_iter().chain([" [7,\n 2, 7]\n", r#"["2", "7", 7]"#]) {
            assert_eq!(parse(text.as_bytes()), Ok(vec![2, 7, 7]), "{text:?}");
        }
        for text in ["", "\n", "[]"] {
            assert_eq!(parse(text.as_bytes()), Ok(Vec::new()), "{text:?}");
        }
        assert_eq!(parse(b"999,1000"), Ok(vec![999, 1000]));
    }

    #[test]
    fn table_with_row_ids_is_refused_but_a_list_in_columns_is_not() {
        assert!(parse(b"1\t1\n2\t3\n3\t5\n").unwrap_err().contains("only one column"));
        assert_eq!(parse(b"1 2\n3 4\n5 6\n").map(|all| all.len()), Ok(6));
        assert_eq!(parse(b"1\n1\n2\n").map(|all| all.len()), Ok(3));
    }

    #[test]
    fn other_output_is_refused_and_quoted() {
        for (text, quoted) in [
            ("1\n2\n(2 rows)", r#""(2""#),
            ("999\n1,000", r#""1,000""#),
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
