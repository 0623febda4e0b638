//! How a run ends.

#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    Played,
    /// The run ended early. The verdict derives the reason from the history.
    CutShort,
    /// One of the user's commands failed.
    Failure(String),
    Obstacle(String),
    /// A signal stopped the lab before the run was complete.
    Interrupted,
}
