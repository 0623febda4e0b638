//! Parses integers in the notations of Go's flags and YAML 1.1.

/// Parses an integer. Also accepts `1_000`, `0x10`, the octal `010`, and `8.589934592e+09`, which
/// is how Helm prints a size.
pub(super) fn whole(text: &str) -> Option<i128> {
    let (sign, unsigned) = match text.strip_prefix('-') {
        Some(unsigned) => (-1, unsigned),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if !unsigned.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    let digits = unsigned.replace('_', "").to_ascii_lowercase();
    let prefixed = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8), ("", 10)]
        .into_iter()
        .find_map(|(prefix, radix)| u64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok());
    // Accept a float only if it is integral: Rust formats such a float as plain digits.
    let number = prefixed.or_else(|| digits.parse::<f64>().ok()?.to_string().parse().ok())?;
    Some(sign * i128::from(number))
}

#[cfg(test)]
mod tests {
    use super::whole;

    #[test]
    fn integers_are_parsed_in_all_go_and_yaml_notations() {
        for text in
            ["8589934592", "8_589_934_592", "8.589934592e+09", "+8589934592.0", "0x200000000"]
        {
            assert_eq!(whole(text), Some(8 << 30), "{text}");
        }
        for (text, number) in [("0", 0), ("-1", -1), ("010", 8), ("0b11", 3), ("1E3", 1000)] {
            assert_eq!(whole(text), Some(number), "{text}");
        }
        for text in ["", "-", "1.5", "1e99", "1s", "8GiB", "_1", "inf", "10.0.0.1", "--1"] {
            assert_eq!(whole(text), None, "{text}");
        }
    }
}
