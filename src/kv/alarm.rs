//! Alarms: faults of a member that the log reports to all members (etcd: `alarms`).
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

/// The maximum number of active alarms. Clients can raise alarms for members that do not exist.
pub const ALARMS_MAX: usize = 1024;

/// The active alarms.
#[derive(Clone, Debug, Default)]
pub(super) struct Alarms {
    /// Each alarm, and whether it is automatic.
    raised: BTreeMap<Alarm, bool>,
}

impl Alarms {
    /// Adds an alarm, or finds it active already. False if there are too many.
    pub(super) fn insert(&mut self, alarm: Alarm, automatic: bool) -> bool {
        if let Some(standing) = self.raised.get_mut(&alarm) {
            *standing &= automatic;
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
    /// While there is no space, commands may not add data. While it is unknown which members have
    /// correct data, nothing may change it. If it is known which member differs, that member stops
    /// and the others continue.
    pub(super) fn refusal(&self, command: &Command) -> Option<Error> {
        if self.raised.is_empty() {
            return None;
        }
        if command.changes_data() && self.raised.iter().any(stops_changes) {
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
                let standing = self.raised.get(&alarm).copied();
                if standing.is_none_or(|standing| automatic && !standing) {
                    return Ok(Vec::new());
                }
                self.raised.remove(&alarm);
                Ok(vec![alarm])
            }
        }
    }

    /// The active alarms by member and kind, each with whether it is automatic.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Alarm, bool)> + '_ {
        self.raised.iter().map(|(alarm, automatic)| (*alarm, *automatic))
    }

    /// Whether the data of `member` differs from that of the others, or may differ.
    pub(super) fn is_corrupt(&self, member: u64) -> bool {
        let named = Alarm { member, kind: AlarmKind::Corrupt };
        self.raised.contains_key(&named) || self.raised.iter().any(stops_changes)
    }
}

/// Whether the alarm leaves it unknown which members have correct data.
fn stops_changes((alarm, automatic): (&Alarm, &bool)) -> bool {
    alarm.kind == AlarmKind::Corrupt && (!*automatic || alarm.member == 0)
}
