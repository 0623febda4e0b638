//! The result of a run: passed, failed, or void.
//!
//! A run is void if the host was so busy that it may itself have caused an interruption or an
//! election: then the result says nothing about the cluster. A lost write or a stale read always
//! fails the run, because no delay can explain it.

use std::fmt;

/// The lag of this tool from which the host may have caused an election. It is less than the
/// default election timeout, because the preceding heartbeats were late too.
pub const LAG_OF_AN_ELECTION_MS: f64 = 75.0;

/// The exit code of a void run, `EX_TEMPFAIL` of sysexits: try again.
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
    /// 1, or [`INCONCLUSIVE`].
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
            Self::Inconclusive(why) => write!(f, "void, this host was too busy: {why}"),
        }
    }
}

/// Checks a gap against its limit. The run is void if this tool's own lag can explain the excess.
pub fn gap(when: &str, gap_ms: f64, own_lag_ms: f64, max_ms: u64) -> Result<(), RunError> {
    let excess_ms = gap_ms - max_ms as f64;
    if excess_ms <= 0.0 {
        return Ok(());
    }
    let why = format!(
        "{when}no write was acknowledged for {gap_ms:.1} ms; at most {max_ms} ms are allowed"
    );
    if own_lag_ms >= excess_ms {
        let own = format!("{why}, and this tool itself was late by {own_lag_ms:.1} ms");
        return Err(RunError::Inconclusive(own));
    }
    Err(RunError::Failed(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_voids_only_gaps_that_it_explains() {
        assert_eq!(gap("", 40.0, 90.0, 50), Ok(()));
        let code = |gap_ms, lag_ms| gap("", gap_ms, lag_ms, 50).map_err(|why| why.exit_code());
        assert_eq!(code(90.0, 10.0), Err(1));
        assert_eq!(code(90.0, 40.0), Err(75));
        assert_eq!(code(500.0, 40.0), Err(1), "the host was late, and the cluster much later");
    }
}
