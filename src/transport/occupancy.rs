//! Decides which process is heard as a member: while one process answers at the member's listed
//! address, no other process is (ADR 61). No I/O.
//!
//! A copy of a machine has the member's directory id and credentials, so only this member's own
//! calls tell the two apart. A caller that they have not found is refused until a later call has
//! ended:
//!
//! | the call, begun after the caller first came, finds | the caller is |
//! |---|---|
//! | that caller, as after a restart | heard |
//! | no process of the member, as with a peer that can only dial | heard, until one is found |
//! | a process that waits to become a member | refused for now |
//! | another process of the member | a copy, and refused unless a call finds it there |
//!
//! A copy stays refused while the address is silent, because the original may only be restarting.

use std::collections::VecDeque;

use crate::testpoints::mutate;

/// Maximum number of callers that are remembered for one member. Beyond that, the caller that has
/// been quiet for longest is forgotten.
const CALLERS_MAX: usize = 8;

/// What a call to a member's listed address has found. `P` identifies a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<P> {
    /// This process answers as the member, even if it refuses the call.
    Member(P),
    /// A process answers that waits to join or to be rebuilt.
    Vacant,
    /// Nothing answers, or another member or cluster does.
    Nobody,
}

/// Whether a caller is heard as the member that it claims to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hearing {
    /// The caller's messages count as the member's.
    Heard,
    /// The caller is refused until a call to the member's address has ended.
    Unverified,
    /// The caller has run while another process answered at the member's address.
    Copy,
}

/// The process at one member's listed address, and the other processes that call as that member.
/// All times come from one clock of the local member.
#[derive(Clone, Debug)]
pub struct Occupancy<P> {
    /// The process that was last found at the address.
    occupant: Option<P>,
    /// The latest caller is last.
    callers: VecDeque<Caller<P>>,
}

#[derive(Clone, Copy, Debug)]
struct Caller<P> {
    process: P,
    first_call_at: u64,
    hearing: Hearing,
}

impl<P> Default for Occupancy<P> {
    fn default() -> Self {
        Self { occupant: None, callers: VecDeque::new() }
    }
}

impl<P: Copy + Eq> Occupancy<P> {
    /// Whether `process` was the last one to be found at the address.
    pub fn is_occupant(&self, process: P) -> bool {
        self.occupant == Some(process)
    }

    /// Whether the messages of `process` count as the member's now.
    pub fn hears(&self, process: P) -> bool {
        mutate!(CopyHeard => return true);
        let is_heard =
            |known: &Caller<P>| (known.process, known.hearing) == (process, Hearing::Heard);
        self.is_occupant(process) || self.callers.iter().any(is_heard)
    }

    /// Judges a call that `process` makes at the time `now`.
    pub fn on_call(&mut self, process: P, now: u64) -> Hearing {
        if self.is_occupant(process) {
            return Hearing::Heard;
        }
        let hearing = self.remember(process, now).hearing;
        mutate!(CopyHeard => let hearing = Hearing::Heard);
        hearing
    }

    /// Admits `process` as a member that has no listed address, and so cannot be called.
    pub fn on_unlisted_call(&mut self, process: P, now: u64) {
        self.remember(process, now).hearing = Hearing::Heard;
    }

    /// Records the `answer` to a call that began at the time `asked_at`.
    pub fn on_answer(&mut self, answer: Answer<P>, asked_at: u64) {
        match answer {
            Answer::Member(process) => {
                self.occupant = Some(process);
                self.callers.retain(|caller| caller.process != process);
            }
            Answer::Vacant => self.occupant = None,
            Answer::Nobody => {}
        }
        for caller in self.callers.iter_mut().filter(|caller| caller.hearing != Hearing::Copy) {
            // An earlier call proves nothing. Example: a partition heals just as a call times out.
            let is_later = asked_at > caller.first_call_at;
            caller.hearing = match answer {
                Answer::Member(_) if is_later => Hearing::Copy,
                Answer::Member(_) | Answer::Vacant => Hearing::Unverified,
                Answer::Nobody if is_later => Hearing::Heard,
                Answer::Nobody => caller.hearing,
            };
        }
    }

    fn remember(&mut self, process: P, now: u64) -> &mut Caller<P> {
        let at = self.callers.iter().position(|caller| caller.process == process);
        let known = at.and_then(|at| self.callers.remove(at));
        if self.callers.len() == CALLERS_MAX {
            self.callers.pop_front();
        }
        let new = Caller { process, first_call_at: now, hearing: Hearing::Unverified };
        self.callers.push_back_mut(known.unwrap_or(new))
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Member, Nobody, Vacant};
    use super::Hearing::{Copy, Heard, Unverified};
    use super::*;

    enum Step {
        /// The process `'b'` calls.
        Call,
        /// A call that has just begun gets this answer.
        Finds(Answer<char>),
        /// A call that began before all steps gets this answer.
        FindsLate(Answer<char>),
    }
    use Step::{Call, Finds, FindsLate};

    #[test]
    fn caller_is_heard_only_if_no_other_process_answers_at_the_address() {
        let [a, b] = ['a', 'b'].map(Member);
        for (steps, expected, case) in [
            (&[][..], Unverified, "this member has just started"),
            (&[Finds(b)], Heard, "the member"),
            (&[Finds(a), Finds(Nobody), Call, Finds(b)], Heard, "a restart"),
            (&[Finds(b), Finds(Nobody)], Heard, "a firewall begins to block the address"),
            (&[Call, Finds(Nobody)], Heard, "a peer that can only dial"),
            (&[Finds(a), Call, Finds(Nobody)], Heard, "a move whose old machine stays off"),
            (&[Call, FindsLate(a), Finds(Nobody)], Heard, "a late answer of the previous run"),
            (&[Finds(Nobody)], Unverified, "the address may have begun to answer"),
            (&[Call, FindsLate(Nobody)], Unverified, "a partition has just healed"),
            (&[Finds(a), Call], Unverified, "the original may have ended"),
            (&[Finds(a), Call, Finds(a)], Copy, "an old machine"),
            (&[Call, Finds(Nobody), Finds(a)], Copy, "the original returns"),
            (&[Call, Finds(a), Finds(Nobody)], Copy, "the original restarts"),
            (&[Call, Finds(a), Finds(b)], Heard, "the copy gets the address"),
            (&[Finds(b), Finds(a)], Unverified, "the name leads to another machine now"),
            (&[Finds(b), Finds(Vacant)], Unverified, "a new machine waits for its rebuild"),
            (&[Call, Finds(Vacant), Finds(Nobody)], Heard, "a stranger has left the address"),
        ] {
            let mut occupancy = Occupancy::default();
            for (now, step) in (1..).zip(steps) {
                match *step {
                    Call => drop(occupancy.on_call('b', now)),
                    Finds(answer) => occupancy.on_answer(answer, now),
                    FindsLate(answer) => occupancy.on_answer(answer, 0),
                }
            }
            assert_eq!(occupancy.hears('b'), expected == Heard, "{case}");
            assert_eq!(occupancy.on_call('b', 100), expected, "{case}");
        }
    }

    #[test]
    fn copy_that_keeps_calling_is_remembered_through_any_number_of_restarts() {
        let (mut occupancy, copy) = (Occupancy::default(), 0);
        for process in 1..100 {
            occupancy.on_call(copy, 2 * process);
            occupancy.on_call(process, 2 * process);
            occupancy.on_call(1000 + process, 2 * process);
            occupancy.on_answer(Member(process), 2 * process + 1);
            assert!(occupancy.callers.len() <= CALLERS_MAX);
        }
        occupancy.on_answer(Nobody, 1000);
        assert_eq!(occupancy.on_call(copy, 1001), Copy);
    }
}
