//! A model of the whole store: the model of the keys (`kv::testing`), with leases, alarms and
//! events. It shares no code with the store.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::testing::{self, Execution, Leases};
use crate::kv::{
    Alarm, AlarmAction, AlarmKind, AlarmRequest, AlarmResponse, Command, DeleteRangeRequest, Error,
    Event, EventKind, KeyValue, LeaseCheckpointRequest, LeaseCheckpointResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseId, LeaseRevokeRequest, LeaseRevokeResponse, LeaseState, RangeRequest,
    RangeResponse, RequestOp, Response, TxnRequest, TxnResponse,
};

/// The Raft term in which these tests apply every command.
const TERM: u64 = 1;

#[derive(Clone)]
pub(super) struct Model {
    keys: testing::Model,
    pub(super) compacted: i64,
    pub(super) leases: Leases,
    /// Each active alarm, and whether a member raised it automatically (`true`) or a client did.
    pub(super) alarms: BTreeMap<Alarm, bool>,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            keys: testing::Model::new(1),
            compacted: -1,
            leases: Leases::new(),
            alarms: BTreeMap::new(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.keys.revision()
    }

    fn execute(&self) -> Execution<'_> {
        self.keys.execute(self.revision(), self.compacted, &self.leases)
    }

    /// Applies a command.
    pub(super) fn apply(&mut self, command: &Command) -> Result<Response, Error> {
        self.check_alarms(command)?;
        testing::validate(command)?;
        let mut execution = self.execute();
        let response = match command {
            Command::Put(request) => Response::Put(execution.put(request)?),
            Command::DeleteRange(request) => Response::DeleteRange(execution.delete_range(request)),
            Command::Txn(request) => Response::Txn(execution.txn(request)?),
            Command::Compact(request) => {
                let response = execution.compact(*request)?;
                self.compacted = request.revision;
                return Ok(Response::Compact(response));
            }
            Command::LeaseGrant(request) => return self.grant(*request),
            Command::LeaseRevoke(request) => return self.revoke(*request),
            Command::LeaseCheckpoint(request) => return self.checkpoint(request),
            Command::Alarm(request) => return Ok(self.alarm(*request)),
            Command::HashCheck(_) | Command::HashReport(_) | Command::Auth(_) => {
                panic!("the model supports neither hash checks nor auth: {command:?}")
            }
        };
        let changes = execution.into_changes();
        if !changes.is_empty() {
            self.keys.push(changes);
        }
        Ok(response)
    }

    fn check_alarms(&self, command: &Command) -> Result<(), Error> {
        let (changes_data, adds_data) = match command {
            Command::Alarm(_)
            | Command::LeaseCheckpoint(_)
            | Command::HashCheck(_)
            | Command::HashReport(_)
            | Command::Auth(_) => (false, false),
            Command::Put(_) | Command::LeaseGrant(_) => (true, true),
            Command::Txn(request) => (true, puts(&request.success) || puts(&request.failure)),
            Command::DeleteRange(_) | Command::Compact(_) | Command::LeaseRevoke(_) => {
                (true, false)
            }
        };
        let stops = |(alarm, automatic): (&Alarm, &bool)| {
            alarm.kind == AlarmKind::Corrupt && !(*automatic && alarm.member > 0)
        };
        if changes_data && self.alarms.iter().any(stops) {
            return Err(Error::Corrupt);
        }
        let full = self.alarms.keys().any(|alarm| alarm.kind == AlarmKind::NoSpace);
        if adds_data && full { Err(Error::NoSpace) } else { Ok(()) }
    }

    fn alarm(&mut self, request: AlarmRequest) -> Response {
        let AlarmRequest { action, alarm, automatic } = request;
        let before = self.alarms.remove(&alarm);
        let (after, affected) = match (action, before) {
            (AlarmAction::Raise, _) => (Some(automatic && before != Some(false)), true),
            (AlarmAction::Clear, Some(false)) if automatic => (Some(false), false),
            (AlarmAction::Clear, _) => (None, before.is_some()),
        };
        self.alarms.extend(after.map(|automatic| (alarm, automatic)));
        let alarms = if affected { vec![alarm] } else { Vec::new() };
        Response::Alarm(AlarmResponse { revision: self.revision(), alarms })
    }

    fn grant(&mut self, request: LeaseGrantRequest) -> Result<Response, Error> {
        if request.id.0 == 0 {
            return Err(Error::LeaseNotFound);
        }
        if request.ttl_s > 9_000_000_000 {
            return Err(Error::TtlTooLarge);
        }
        if self.leases.contains_key(&request.id) {
            return Err(Error::LeaseExists);
        }
        let (id, ttl_s) = (request.id, request.ttl_s.max(1));
        self.leases.insert(id, LeaseState { id, ttl_s, remaining_s: 0 });
        Ok(Response::LeaseGrant(LeaseGrantResponse { revision: self.revision(), id, ttl_s }))
    }

    fn revoke(&mut self, request: LeaseRevokeRequest) -> Result<Response, Error> {
        if request.expired_in.is_some_and(|term| term != TERM) {
            return Err(Error::LeaderChanged);
        }
        if !self.leases.contains_key(&request.id) {
            return Err(Error::LeaseNotFound);
        }
        let mut execution = self.execute();
        for key in execution.attached(request.id) {
            execution.delete_range(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
        }
        let changes = execution.into_changes();
        if !changes.is_empty() {
            self.keys.push(changes);
        }
        self.leases.remove(&request.id);
        Ok(Response::LeaseRevoke(LeaseRevokeResponse { revision: self.revision() }))
    }

    fn checkpoint(&mut self, request: &LeaseCheckpointRequest) -> Result<Response, Error> {
        if request.term != TERM {
            return Err(Error::LeaderChanged);
        }
        for checkpoint in &request.leases {
            if let Some(lease) = self.leases.get_mut(&checkpoint.id) {
                lease.remaining_s = checkpoint.remaining_s.max(0).min(lease.ttl_s);
            }
        }
        Ok(Response::LeaseCheckpoint(LeaseCheckpointResponse { revision: self.revision() }))
    }

    /// The keys that are attached to a lease.
    pub(super) fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        self.execute().attached(id)
    }

    pub(super) fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.execute().range(request)
    }

    pub(super) fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        testing::validate_txn(request)?;
        self.execute().txn(request)
    }

    pub(super) fn events(&self, revision: i64) -> Vec<Event> {
        if revision < self.compacted {
            return Vec::new();
        }
        let is_compacted = revision == self.compacted;
        let changes = self.keys.changes(revision);
        let mut events = Vec::new();
        for (place, (key, now)) in changes.iter().enumerate() {
            // At the compacted revision, only the last event of each key is retained, and it has no
            // `prev_kv`.
            if is_compacted && changes[place + 1..].iter().any(|(later, _)| later == key) {
                continue;
            }
            let before = self.keys.at(key, revision - 1).cloned();
            let prev_kv = before.filter(|_| !is_compacted);
            let deleted =
                || KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() };
            let kind = if now.is_some() { EventKind::Put } else { EventKind::Delete };
            events.push(Event { kind, kv: now.clone().unwrap_or_else(deleted), prev_kv });
        }
        events
    }
}

fn puts(ops: &[RequestOp]) -> bool {
    ops.iter().any(|op| match op {
        RequestOp::Put(_) => true,
        RequestOp::Txn(inner) => puts(&inner.success) || puts(&inner.failure),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
    })
}
