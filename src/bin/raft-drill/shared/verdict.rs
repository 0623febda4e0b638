//! The result of a run: passed, failed, or inconclusive.
//!
//! A run is inconclusive if the host was so busy that it may itself have caused an interruption or
//! an election. A lost write or a stale read always fails the run, because no delay can explain it.

use std::fmt;

/// If this tool's scheduling lag reaches this value, the busy host may have caused an election. The
/// value is below the default election timeout, because a busy host delays the preceding heartbeats
/// too.
pub const LAG_OF_AN_ELECTION_MS: f64 = 75.0;

/// The exit code for a wrong command line.
pub const USAGE: u8 = 2;
/// The exit code of an inconclusive run: `EX_TEMPFAIL` of sysexits, which means "try again".
pub const INCONCLUSIVE: u8 = 75;

/// Why a run did not pass.
#[derive(Debug, PartialEq, Eq)]
pub enum RunError {
    /// The cluster misbehaved, or could not be reached.
    Failed(String),
    /// The host was too busy for a verdict.
    Inconclusive(String),
}

impl RunError {
    /// The exit code: 1 for a failed run, else [`INCONCLUSIVE`].
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Inconclusive(_) => INCONCLUSIVE,
        }
    }
}

impl From<String> for RunError {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl fmt::Display for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(why) => write!(f, "failed: {why}"),
            Self::Inconclusive(why) => write!(f, "inconclusive, this host was too busy: {why}"),
        }
    }
}

/// Checks a write gap against its limit. The run is inconclusive if this tool's own lag can explain
/// the excess.
pub fn gap(when: &str, gap_ms: f64, own_lag_ms: f64, max_ms: u64) -> Result<(), RunError> {
    let excess_ms = gap_ms - max_ms as f64;
    if excess_ms <= 0.0 {
        return Ok(());
    }
    let why = format!(
        "{when}no write was acknowledged for {gap_ms:.1} ms; at most {max_ms} ms are allowed"
    );
    if own_lag_ms >= excess_ms {
        let with_lag = format!("{why}, and the host stalled raft-drill for {own_lag_ms:.1} ms");
        return Err(RunError::Inconclusive(with_lag));
    }
    Err(RunError::Failed(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_write_outage_makes_a_drill_inconclusive_only_if_scheduling_lag_explains_it() {
        assert_eq!(gap("", 40.0, 90.0, 50), Ok(()));
        let code = |gap_ms, lag_ms| gap("", gap_ms, lag_ms, 50).map_err(|why| why.exit_code());
        assert_eq!(code(90.0, 10.0), Err(1));
        assert_eq!(code(90.0, 40.0), Err(75));
        assert_eq!(code(500.0, 40.0), Err(1), "the lag is too short to explain the gap");
    }
}
