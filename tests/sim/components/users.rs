//! Tests users, roles and permissions against a model that uses sets of keys instead of ranges.
//! Also tests a watch whose permission is revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use raft_node::handlers::{
    Caller, Credentials, Kinds, ResponseMemory, Server, WatchRequest, WatchResponse,
};
use raft_node::kv::{
    Access, AuthRequest, Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest,
    Envelope, Error, Identity, KeySet, LogPosition, Machine, Permission, PermissionKind, Principal,
    PutRequest, RangeRequest, RequestOp, SnapshotCursor, SnapshotLoader, TxnRequest,
};
use raft_node::node::Handle;
use tokio::sync::watch;

use super::Rng;

const STEPS: usize = 120;
const USERS: [&str; 5] = ["root", "ann", "bob", "ghost", ""];
const ROLES: [&str; 3] = ["root", "r", "s"];
/// The number of keys, which are single letters. The model represents a key range as a set of
/// "places": one for each letter, and one for each gap between letters.
const LETTERS: u8 = 6;

/// Checks random requests against the model, and then a watch that loses its permission.
pub fn check(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    Accounts::new().run(&mut rng)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.map_err(|error| error.to_string())?.block_on(check_watch())
}

type Places = BTreeSet<u8>;

fn places(key: u8, end: Option<u8>) -> Places {
    match end {
        None => BTreeSet::from([2 * key]),
        Some(end) => (2 * key..=2 * LETTERS).filter(|place| *place < 2 * end).collect(),
    }
}

/// A key range, given by its start letter and its end letter. An end beyond the last letter means
/// that the range is unbounded.
#[derive(Clone, Copy, Debug)]
struct Range(u8, Option<u8>);

impl Range {
    fn any(rng: &mut Rng) -> Self {
        let key = rng.below(LETTERS.into()) as u8;
        let end = key + 1 + rng.below(u64::from(LETTERS - key) + 1) as u8;
        Self(key, rng.one_in(2).then_some(end))
    }

    fn single_key(rng: &mut Rng) -> Self {
        Self(rng.below(LETTERS.into()) as u8, None)
    }

    fn places(self) -> Places {
        places(self.0, self.1)
    }

    fn key(self) -> Bytes {
        Bytes::from(vec![b'a' + self.0])
    }

    fn end(self) -> Bytes {
        match self.1 {
            None => Bytes::new(),
            Some(end) if end > LETTERS => Bytes::from_static(b"\0"),
            Some(end) => Bytes::from(vec![b'a' + end]),
        }
    }
}

/// The parts of the key space that a request needs permission to read and to write.
#[derive(Default)]
struct Needs {
    reads: Places,
    writes: Places,
}

/// The permissions of a role, by their key and range end.
type Permissions = BTreeMap<(Bytes, Bytes), (Range, PermissionKind)>;

#[derive(Default)]
struct Accounts {
    machine: Machine,
    roles: BTreeMap<&'static str, Permissions>,
    users: BTreeMap<&'static str, BTreeSet<&'static str>>,
}

impl Accounts {
    fn new() -> Self {
        Self::default()
    }

    fn run(mut self, rng: &mut Rng) -> Result<(), String> {
        let as_root = |name: &str| name.to_owned();
        for request in [
            AuthRequest::UserAdd {
                name: as_root("root"),
                password_hash: Bytes::new(),
                no_password: true,
            },
            AuthRequest::UserGrantRole { name: as_root("root"), role: as_root("root") },
            AuthRequest::Enable { secret: "secret".into() },
        ] {
            self.administer(request).map_err(|error| error.to_string())?;
        }
        self.users.insert("root", BTreeSet::from(["root"]));
        for _ in 0..STEPS {
            match rng.below(10) {
                0..4 => self.change(rng)?,
                4 if rng.one_in(3) => self.restart()?,
                _ => self.ask(rng)?,
            }
        }
        Ok(())
    }

    fn apply(&mut self, envelope: Envelope) -> Result<i64, Error> {
        let index = self.machine.applied() + 1;
        self.machine.apply(LogPosition { term: 1, index }, envelope)
    }

    fn administer(&mut self, request: AuthRequest) -> Result<i64, Error> {
        self.apply(Envelope { origin: Principal::Member, command: Command::Auth(request) })
    }

    /// Changes users, roles or permissions.
    fn change(&mut self, rng: &mut Rng) -> Result<(), String> {
        let (user, role) = (rng.of(&["ann", "bob"]), rng.of(&ROLES[1..]));
        let (name, held) = (user.to_owned(), role.to_owned());
        let range = Range::any(rng);
        let at = (range.key(), range.end());
        let kind =
            rng.of(&[PermissionKind::Read, PermissionKind::Write, PermissionKind::ReadWrite]);
        let (request, done) = match rng.below(8) {
            0 => {
                let done = !self.users.contains_key(user);
                self.users.entry(user).or_default();
                let password_hash = Bytes::new();
                (AuthRequest::UserAdd { name, password_hash, no_password: false }, done)
            }
            1 if rng.one_in(3) => {
                (AuthRequest::UserDelete { name }, self.users.remove(user).is_some())
            }
            1 | 2 => {
                let done = self.users.contains_key(user) && self.roles.contains_key(role);
                if done {
                    self.users.entry(user).or_default().insert(role);
                }
                (AuthRequest::UserGrantRole { name, role: held }, done)
            }
            3 => {
                let done = self.users.get_mut(user).is_some_and(|roles| roles.remove(role));
                (AuthRequest::UserRevokeRole { name, role: held }, done)
            }
            4 => {
                let done = !self.roles.contains_key(role);
                self.roles.entry(role).or_default();
                (AuthRequest::RoleAdd { name: held }, done)
            }
            5 if rng.one_in(3) => {
                for roles in self.users.values_mut() {
                    roles.remove(role);
                }
                (AuthRequest::RoleDelete { name: held }, self.roles.remove(role).is_some())
            }
            5 => {
                let (key, range_end) = at.clone();
                let done = self.roles.get_mut(role).is_some_and(|all| all.remove(&at).is_some());
                (AuthRequest::RoleRevokePermission { name: held, key, range_end }, done)
            }
            _ => {
                let permission = Permission { kind, key: at.0.clone(), range_end: at.1.clone() };
                let all = self.roles.get_mut(role);
                let done = all.is_some();
                if let Some(all) = all {
                    all.insert(at.clone(), (range, kind));
                }
                let permission = Some(permission);
                (AuthRequest::RoleGrantPermission { name: held, permission }, done)
            }
        };
        let outcome = self.administer(request.clone());
        if outcome.is_ok() == done { Ok(()) } else { Err(format!("{request:?}: {outcome:?}")) }
    }

    /// Restarts from a snapshot.
    fn restart(&mut self) -> Result<(), String> {
        let store = self.machine.store();
        let (mut cursor, mut loader) = (SnapshotCursor::new(store), SnapshotLoader::new());
        while let Some(chunk) = cursor.next_chunk(store, 100).map_err(|error| error.to_string())? {
            loader.chunk(&chunk).map_err(|error| error.to_string())?;
        }
        let store = loader.finish().map_err(|error| error.to_string())?;
        self.machine = Machine::restore(store, self.machine.applied());
        Ok(())
    }

    fn expected(&self, identity: &Identity, needs: &Needs) -> Result<(), Error> {
        if needs.reads.is_empty() && needs.writes.is_empty() {
            return Ok(());
        }
        if identity.revision == 0 {
            return Err(Error::UserEmpty);
        }
        if identity.revision < self.machine.store().auth().revision() {
            return Err(Error::OldAuthRevision);
        }
        let roles = self.users.get(&*identity.user).ok_or(Error::PermissionDenied)?;
        let allowed = |other: PermissionKind| -> Places {
            let all = roles.iter().filter_map(|role| self.roles.get(role)).flat_map(|r| r.values());
            let of = all.filter(|(_, kind)| [other, PermissionKind::ReadWrite].contains(kind));
            of.flat_map(|(range, _)| range.places()).collect()
        };
        let fits = needs.reads.is_subset(&allowed(PermissionKind::Read))
            && needs.writes.is_subset(&allowed(PermissionKind::Write));
        if fits || roles.contains("root") { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Sends a random request as a random user, and compares the result with the model.
    fn ask(&mut self, rng: &mut Rng) -> Result<(), String> {
        let user = rng.of(&USERS);
        let now = self.machine.store().auth().revision();
        let revision = match rng.below(8) {
            _ if user.is_empty() => 0,
            0 => now - rng.below(now),
            _ => now,
        };
        let identity = Identity { user: user.into(), revision };
        let mut needs = Needs::default();
        let (outcome, what) = if rng.one_in(4) {
            let range = Range::any(rng);
            needs.reads = range.places();
            let keys = KeySet::new(range.key(), range.end()).ok_or("no empty ranges")?;
            let outcome = self.machine.store().permits(&identity, Access::Watch(&keys));
            (outcome, format!("{keys:?}"))
        } else {
            let command = match rng.below(3) {
                0 => Command::Put(put(rng, &mut needs)),
                1 => Command::DeleteRange(delete(rng, &mut needs)),
                _ => Command::Txn(txn(rng, &mut needs, 2)),
            };
            let origin = Principal::Client(identity.clone());
            let expected = self.expected(&identity, &needs);
            let outcome = self.apply(Envelope { origin, command: command.clone() });
            let outcome = match outcome {
                // Skip the comparison, because this error is unrelated to permissions.
                Err(Error::DuplicateKey) => expected,
                outcome => outcome.map(drop),
            };
            (outcome, format!("{command:?}"))
        };
        let expected = self.expected(&identity, &needs);
        if outcome == expected {
            return Ok(());
        }
        Err(format!("{what} by {identity:?}: {outcome:?}, not {expected:?}"))
    }
}

fn put(rng: &mut Rng, needs: &mut Needs) -> PutRequest {
    let (range, prev_kv) = (Range::single_key(rng), rng.one_in(3));
    needs.writes.extend(range.places());
    if prev_kv {
        needs.reads.extend(range.places());
    }
    PutRequest { key: range.key(), prev_kv, ..PutRequest::default() }
}

fn delete(rng: &mut Rng, needs: &mut Needs) -> DeleteRangeRequest {
    let (range, prev_kv) = (Range::any(rng), rng.one_in(3));
    needs.writes.extend(range.places());
    if prev_kv {
        needs.reads.extend(range.places());
    }
    DeleteRangeRequest { key: range.key(), range_end: range.end(), prev_kv }
}

fn txn(rng: &mut Rng, needs: &mut Needs, depth: u8) -> TxnRequest {
    let mut request = TxnRequest::default();
    for _ in 0..rng.below(2) {
        let range = Range::any(rng);
        needs.reads.extend(range.places());
        request.compare.push(Compare {
            key: range.key(),
            range_end: range.end(),
            result: CompareResult::Equal,
            target: CompareTarget::Version(0),
        });
    }
    for ops in [&mut request.success, &mut request.failure] {
        for _ in 0..rng.below(2) {
            ops.push(match rng.below(4) {
                0 => RequestOp::Put(put(rng, needs)),
                1 => RequestOp::DeleteRange(delete(rng, needs)),
                2 if depth > 0 => RequestOp::Txn(txn(rng, needs, depth - 1)),
                _ => {
                    let range = Range::any(rng);
                    needs.reads.extend(range.places());
                    let (key, range_end) = (range.key(), range.end());
                    RequestOp::Range(RangeRequest { key, range_end, ..RangeRequest::default() })
                }
            });
        }
    }
    request
}

/// Checks that a watch is cancelled if its key is written after its read permission was revoked.
async fn check_watch() -> Result<(), String> {
    let machine = Arc::new(RwLock::new(Machine::new()));
    let apply = |command: Command| {
        let mut machine = machine.write().expect("the lock is not poisoned");
        let index = machine.applied() + 1;
        let envelope = Envelope { origin: Principal::Member, command };
        machine.apply(LogPosition { term: 1, index }, envelope).expect("the command is valid")
    };
    let administer = |request| {
        apply(Command::Auth(request));
    };
    let (key, range_end) = (Bytes::from_static(b"k"), Bytes::new());
    for name in ["root", "ann"].map(str::to_owned) {
        let password_hash = Bytes::new();
        administer(AuthRequest::UserAdd { name, password_hash, no_password: true });
    }
    administer(AuthRequest::RoleAdd { name: "r".to_owned() });
    let permission =
        Permission { kind: PermissionKind::Read, key: key.clone(), range_end: range_end.clone() };
    let permission = Some(permission);
    administer(AuthRequest::RoleGrantPermission { name: "r".to_owned(), permission });
    for (user, role) in [("root", "root"), ("ann", "r")] {
        let (name, role) = (user.to_owned(), role.to_owned());
        administer(AuthRequest::UserGrantRole { name, role });
    }
    administer(AuthRequest::Enable { secret: "secret".into() });

    let (handle, _ends) = Handle::for_tests(Arc::clone(&machine), Vec::new());
    let (revisions, announced) = watch::channel(1);
    let work = std::sync::mpsc::sync_channel(1).0;
    let server = Server::new(handle.with_revisions(announced), ResponseMemory::new(1 << 20, work));
    let hub = tokio::spawn(server.watches().clone().run());

    let mut stream = server.watch(false).map_err(|error| format!("{error:?}"))?;
    let caller = Caller::new(None, Credentials::Certificate("ann".into()));
    let request = WatchRequest {
        keys: KeySet::new(key.clone(), range_end.clone()),
        start_revision: 0,
        id: None,
        prev_kv: false,
        kinds: Kinds { put: true, delete: true },
        progress_notify: false,
        fragment: false,
    };
    server.create_watch(&caller, &mut stream, request).await;
    let created = stream.next().await;
    if !matches!(created, Ok(WatchResponse::Created { .. })) {
        return Err(format!("a permitted watch was not created: {created:?}"));
    }
    administer(AuthRequest::RoleRevokePermission { name: "r".to_owned(), key, range_end });
    let put = PutRequest { key: "k".into(), value: "secret".into(), ..PutRequest::default() };
    revisions.send_replace(apply(Command::Put(put)));
    let ended = stream.next().await;
    hub.abort();
    match ended {
        Ok(WatchResponse::Denied { why, .. }) if why == Error::PermissionDenied.into() => Ok(()),
        other => Err(format!("the watch was not denied after the revocation: {other:?}")),
    }
}
