//! Alarms: faults of a member, replicated to all members through the log (etcd: `alarms`).
//!
//! While an alarm is active, every member rejects the affected commands when it applies them. So a
//! member that does not know of the alarm yet cannot accept such a command either. The caller
//! decides when to raise an alarm.
//!
//! An alarm that a member raised for itself is *automatic*, and is cleared automatically. One that
//! a client raised stays active until a client clears it.

use std::collections::BTreeMap;

use super::command::Command;
use super::error::Error;
use super::types::{Alarm, AlarmAction, AlarmKind, AlarmRequest};

/// The maximum number of active alarms. A limit is needed because clients can raise alarms for any
/// member id, even one that does not exist.
pub const ALARMS_MAX: usize = 1024;

/// The active alarms.
#[derive(Clone, Debug, Default)]
pub(super) struct Alarms {
    /// Each active alarm, and whether a member raised it automatically (`true`) or a client did.
    raised: BTreeMap<Alarm, bool>,
}

impl Alarms {
    /// Activates an alarm. Returns false if the alarm is new and [`ALARMS_MAX`] is reached.
    pub(super) fn insert(&mut self, alarm: Alarm, automatic: bool) -> bool {
        if let Some(is_automatic) = self.raised.get_mut(&alarm) {
            *is_automatic &= automatic;
            return true;
        }
        if self.raised.len() >= ALARMS_MAX {
            return false;
        }
        self.raised.insert(alarm, automatic);
        true
    }

    /// The reason why the alarms forbid `command`. None if they allow it.
    ///
    /// `NOSPACE` forbids commands that add data. `CORRUPT` forbids all changes of data while it is
    /// unknown which members have correct data. If a hash check has identified the corrupt member,
    /// only that member stops, and no command is forbidden.
    pub(super) fn refusal(&self, command: &Command) -> Option<Error> {
        if self.raised.is_empty() {
            return None;
        }
        if command.changes_data() && self.forbid_changes() {
            return Some(Error::Corrupt);
        }
        let no_space = self.raised.keys().any(|alarm| alarm.kind == AlarmKind::NoSpace);
        (no_space && command.cost_bytes() > 0).then_some(Error::NoSpace)
    }

    /// Raises or clears an alarm. Returns the alarms that this affected.
    pub(super) fn apply(&mut self, request: AlarmRequest) -> Result<Vec<Alarm>, Error> {
        let AlarmRequest { action, alarm, automatic } = request;
        match action {
            AlarmAction::Raise if self.insert(alarm, automatic) => Ok(vec![alarm]),
            AlarmAction::Raise => Err(Error::TooManyAlarms),
            AlarmAction::Clear => {
                // A member's automatic request cannot clear an alarm that a client raised.
                let active = self.raised.get(&alarm).copied();
                if active.is_none_or(|was_automatic| automatic && !was_automatic) {
                    return Ok(Vec::new());
                }
                self.raised.remove(&alarm);
                Ok(vec![alarm])
            }
        }
    }

    /// The active alarms as `(alarm, is_automatic)`, ordered by member and kind.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Alarm, bool)> + '_ {
        self.raised.iter().map(|(alarm, automatic)| (*alarm, *automatic))
    }

    /// Whether the data of `member` differs from that of the others, or may differ.
    pub(super) fn is_corrupt(&self, member: u64) -> bool {
        let named = Alarm { member, kind: AlarmKind::Corrupt };
        self.raised.contains_key(&named) || self.forbid_changes()
    }

    /// Whether an alarm forbids all changes of data.
    pub(super) fn forbid_changes(&self) -> bool {
        self.raised.iter().any(stops_changes)
    }
}

/// Whether the alarm forbids all changes of data: a `CORRUPT` alarm that a client raised, or that
/// names no member. In both cases it is unknown which members have correct data.
fn stops_changes((alarm, automatic): (&Alarm, &bool)) -> bool {
    alarm.kind == AlarmKind::Corrupt && (!*automatic || alarm.member == 0)
}
