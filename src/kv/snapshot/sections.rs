//! The sections of a snapshot, which hold all state other than keys: leases, alarms, the hash
//! check, users and roles. Each section is a table of rows and has its own chunk kind.
//!
//! Keys have history, so a snapshot can read them while they change. These tables have none, so
//! they are encoded when the snapshot begins, and divided into chunks later. A new table needs a
//! new kind, in [`written`] and in [`Tables`]. An empty table takes no bytes, so a store that does
//! not use it has the same snapshot as before the table existed. A member rejects a snapshot with
//! an unknown kind.

use std::collections::{BTreeMap, VecDeque};

use crate::kv::alarm::Alarms;
use crate::kv::auth::{Auth, AuthTable};
use crate::kv::command;
use crate::kv::command::codec::{DecodeError, Reader, put_i64, put_u64};
use crate::kv::corruption::{CHECKED_MEMBERS_MAX, HashCheck};
use crate::kv::store::Store;
use crate::kv::store::key::Key;
use crate::kv::store::lease_index::LeaseIndex;
use crate::kv::types::{Alarm, LeaseId, LeaseState};

use super::error::SnapshotError;

/// The kinds of chunks, in the order in which they appear.
const LEASES: u8 = 10;
const ALARMS: u8 = 11;
const HASH_CHECK: u8 = 12;
const AUTH: u8 = 20;
const ROLES: u8 = 21;
const USERS: u8 = 22;

/// The encoded rows of one table.
#[derive(Debug)]
pub(crate) struct Section {
    kind: u8,
    rows: VecDeque<u8>,
    /// The length of each remaining row.
    lengths: VecDeque<u32>,
}

impl Section {
    fn new(kind: u8) -> Self {
        Self { kind, rows: VecDeque::new(), lengths: VecDeque::new() }
    }

    /// Adds the row in `scratch`, and clears `scratch`.
    fn push(&mut self, scratch: &mut Vec<u8>) {
        self.lengths.push_back(u32::try_from(scratch.len()).expect("a row is small"));
        self.rows.extend(scratch.drain(..));
    }

    /// Moves rows to `out`, which must be empty, until it reaches `bytes_max`. Returns false if
    /// there were no rows left to move.
    pub(crate) fn take(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        if self.lengths.is_empty() {
            return false;
        }
        out.push(self.kind);
        while out.len() < bytes_max || out.len() == 1 {
            let Some(length) = self.lengths.pop_front() else { break };
            out.extend(self.rows.drain(..length as usize));
        }
        true
    }
}

/// The table of leases. `rows` must be ordered by id.
pub(crate) fn leases(rows: impl Iterator<Item = LeaseState>) -> Section {
    let mut scratch = Vec::new();
    let mut leases = Section::new(LEASES);
    for LeaseState { id, ttl_s, remaining_s } in rows {
        for number in [id.0, ttl_s, remaining_s] {
            put_i64(&mut scratch, number);
        }
        leases.push(&mut scratch);
    }
    leases
}

/// All tables of `store`, in the order of their kinds.
pub(crate) fn written(store: &Store) -> VecDeque<Section> {
    let mut scratch = Vec::new();
    let mut alarms = Section::new(ALARMS);
    for (alarm, automatic) in store.alarms() {
        scratch.extend([command::alarm_kind_number(alarm.kind), u8::from(automatic)]);
        put_u64(&mut scratch, alarm.member);
        alarms.push(&mut scratch);
    }
    let mut hash_check = Section::new(HASH_CHECK);
    if let Some(check) = &store.hash_check {
        put_u64(&mut scratch, check.id);
        command::put_members(&mut scratch, &check.members);
        put_u64(&mut scratch, check.reports.len() as u64);
        for (member, hash) in &check.reports {
            put_u64(&mut scratch, *member);
            put_u64(&mut scratch, u64::from(*hash));
        }
        hash_check.push(&mut scratch);
    }
    let mut tables = VecDeque::from([leases(store.leases()), alarms, hash_check]);
    tables.extend(auth(&store.auth));
    tables
}

/// The tables of users and roles.
pub(crate) fn auth(auth: &Auth) -> [Section; 3] {
    let [mut settings, mut roles, mut users] = [AUTH, ROLES, USERS].map(Section::new);
    auth.write(|table, row| match table {
        AuthTable::Settings => settings.push(row),
        AuthTable::Roles => roles.push(row),
        AuthTable::Users => users.push(row),
    });
    [settings, roles, users]
}

/// The metadata loaded from a snapshot so far: leases, alarms, the hash check, users and roles.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    /// The kind of the last chunk, or 0 before the first.
    last: u8,
    leases: LeaseIndex,
    last_lease: Option<LeaseId>,
    alarms: Alarms,
    last_alarm: Option<Alarm>,
    hash_check: Option<HashCheck>,
    auth: Auth,
}

impl Tables {
    /// Whether any chunk of the snapshot's metadata sections (such as leases or users) has been
    /// read.
    pub(crate) fn begun(&self) -> bool {
        self.last > 0
    }

    /// Reads the rows of a chunk of `kind`.
    pub(crate) fn read(&mut self, kind: u8, mut reader: Reader<'_>) -> Result<(), SnapshotError> {
        let row = match kind {
            LEASES => Self::lease,
            ALARMS => Self::alarm,
            HASH_CHECK => Self::hash_check,
            AUTH => Self::auth_settings,
            ROLES => Self::role,
            USERS => Self::user,
            kind => return Err(DecodeError::Kind { what: "chunk", kind }.into()),
        };
        if kind < self.last {
            return Err(SnapshotError::Invalid(
                "the metadata sections (leases, alarms, users) are out of order",
            ));
        }
        self.last = kind;
        while !reader.is_empty() {
            row(self, &mut reader)?;
        }
        Ok(())
    }

    fn alarm(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotError> {
        let kind = command::alarm_kind(reader.u8("alarm")?)?;
        let automatic = reader.u8("automatic")?;
        let alarm = Alarm { member: reader.u64("member")?, kind };
        let in_order = self.last_alarm < Some(alarm);
        self.last_alarm = Some(alarm);
        if automatic > 1 || !in_order || !self.alarms.insert(alarm, automatic == 1) {
            return Err(SnapshotError::Invalid("invalid alarm"));
        }
        Ok(())
    }

    fn hash_check(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotError> {
        let id = reader.u64("check")?;
        let members = command::read_members(reader)?;
        let mut reports = BTreeMap::new();
        for _ in 0..reader.u64("reports")? {
            reports.insert(reader.u64("member")?, reader.u32("hash")?);
        }
        let is_valid = members.is_sorted_by(|member, next| member < next)
            && members.len() <= CHECKED_MEMBERS_MAX
            && reports.keys().all(|member| members.contains(member));
        if !is_valid || self.hash_check.is_some() {
            return Err(SnapshotError::Invalid("invalid hash check"));
        }
        self.hash_check = Some(HashCheck { id, members, reports });
        Ok(())
    }

    fn auth_settings(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotError> {
        self.auth.read(AuthTable::Settings, reader)
    }

    fn role(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotError> {
        self.auth.read(AuthTable::Roles, reader)
    }

    fn user(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotError> {
        self.auth.read(AuthTable::Users, reader)
    }

    fn lease(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotError> {
        let id = LeaseId(reader.i64("lease")?);
        let (ttl_s, remaining_s) = (reader.i64("time to live")?, reader.i64("remaining time")?);
        let is_valid = id != LeaseId::NONE
            && self.last_lease < Some(id)
            && ttl_s >= 1
            && (0..=ttl_s).contains(&remaining_s);
        if !is_valid {
            return Err(SnapshotError::Invalid("invalid lease"));
        }
        self.last_lease = Some(id);
        self.leases.insert(LeaseState { id, ttl_s, remaining_s });
        Ok(())
    }

    /// Moves the loaded leases, alarms, hash check, users and roles into `store`. `attached` lists
    /// each leased key with its lease id.
    pub(crate) fn finish(
        mut self,
        store: &mut Store,
        attached: &[(Key, i64)],
    ) -> Result<(), SnapshotError> {
        for (key, lease) in attached {
            if !self.leases.attach(LeaseId(*lease), key.as_slice()) {
                return Err(SnapshotError::Invalid("a key is attached to a missing lease"));
            }
        }
        store.leases = self.leases;
        store.alarms = self.alarms;
        store.hash_check = self.hash_check;
        store.auth = self.auth;
        Ok(())
    }
}
