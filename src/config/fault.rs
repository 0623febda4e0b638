//! Configuration errors, worded for the operator.

use std::fmt;

/// Longer values are truncated in error messages.
const SHOWN_CHARS_MAX: usize = 120;

/// An error in one variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The variable's name.
    pub variable: String,
    /// The value.
    pub value: String,
    /// The expected form.
    pub expected: String,
    /// Whether the variable is unset, and its default conflicts with a variable that is set.
    pub is_default: bool,
}

impl Fault {
    pub(super) fn new(variable: &str, value: &str, expected: impl Into<String>) -> Self {
        // Secrets are recognised by name, so that the value of a misspelt variable is hidden too.
        let is_secret = variable.contains("PASS") && !variable.ends_with("_FILE");
        let value = if is_secret { "…" } else { value };
        Self {
            variable: variable.to_owned(),
            value: value.to_owned(),
            expected: expected.into(),
            is_default: false,
        }
    }

    pub(super) fn of_default(mut self) -> Self {
        self.is_default = true;
        self
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown: String = self.value.chars().take(SHOWN_CHARS_MAX).collect();
        if shown.len() < self.value.len() {
            shown.push('…');
        }
        let origin = match (self.is_default, self.value.is_empty()) {
            (true, true) => " (unset)".to_owned(),
            (true, false) => format!("={shown:?} (the default)"),
            (false, _) => format!("={shown:?}"),
        };
        write!(f, "{}{origin}: expected {}", self.variable, self.expected)?;
        if has_comment(&self.value) {
            f.write_str("; a comment needs a line of its own")?;
        }
        Ok(())
    }
}

/// Whether a value seems to end in a comment, which docker and systemd do not remove.
pub(super) fn has_comment(value: &str) -> bool {
    value.contains(" #") || value.contains("\t#")
}

/// All errors in the environment, one line each. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults(Vec<Fault>);

impl Faults {
    pub(super) fn new(faults: Vec<Fault>) -> Self {
        assert!(!faults.is_empty(), "there must be a fault");
        Self(faults)
    }

    /// The faults, in the order in which they were found.
    pub fn iter(&self) -> impl Iterator<Item = &Fault> {
        self.0.iter()
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, fault) in self.0.iter().enumerate() {
            if position > 0 {
                writeln!(f)?;
            }
            fault.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for Faults {}
