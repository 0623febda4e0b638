//! Finds the end of a JSON value while its bytes arrive. The gateway uses this to split a stream
//! into objects, and `api` to measure how many bytes of them are pending.
//!
//! This module does not validate the JSON. The parser does that.

/// Tracks the nesting depth of braces and brackets in a stream of JSON bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Nesting {
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl Nesting {
    /// Consumes the next byte. An unmatched closing bracket is ignored.
    pub(crate) fn follow(&mut self, byte: u8) {
        match byte {
            _ if self.escaped => self.escaped = false,
            b'\\' if self.in_string => self.escaped = true,
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    /// Whether the next byte is outside of all objects and arrays.
    pub(crate) fn is_outside(&self) -> bool {
        self.depth == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_in_json_strings_do_not_change_the_nesting_depth() {
        let json = br#"{"a": ["}\"]", {}]}"#;
        let mut nesting = Nesting::default();
        let ends = json.iter().position(|byte| {
            nesting.follow(*byte);
            nesting.is_outside()
        });
        assert_eq!(ends, Some(json.len() - 1));
        nesting.follow(b'}');
        nesting.follow(b'{');
        assert!(!nesting.is_outside(), "an unmatched closing brace must be ignored");
    }
}
