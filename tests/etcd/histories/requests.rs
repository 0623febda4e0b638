//! Generates random requests. They use only a few keys, leases, users and roles, so they often
//! conflict. As a result, etcd's log holds many requests that etcd then rejected.

use bytes::Bytes;
use raft_node::proto::authpb;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use raft_node::proto::etcdserverpb::request_op::Request as Op;
use rand::RngExt as _;
use rand::rngs::StdRng;

/// The administrator's name and password. No random request changes this user.
pub const ROOT: &str = "root";
pub const USERS: [&str; 2] = ["ann", "bob"];
pub const PASSWORDS: [&str; 2] = ["one", "two"];
const ROLES: [&str; 2] = ["left", "right"];

const KEYS: [&str; 8] = ["a/0", "a/1", "a/2", "a/3", "b/0", "b/1", "b/2", "b/3"];
const RANGES: [(&str, &str); 4] = [("a/", "a0"), ("b/", "b0"), ("b/1", ""), ("a/2", "b/2")];
/// Permission ranges for plans that allow requests with an uncertain outcome (`has_doubts`). The
/// first has the same start key as a range in `RANGES`, and the second is empty.
const DOUBTFUL_RANGES: [(&str, &str); 2] = [("a/", "a/2"), ("b/", "a/")];
const LEASES: i64 = 3;

#[derive(Clone, Debug)]
pub enum Request {
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    AuthEnable(pb::AuthEnableRequest),
    AuthDisable(pb::AuthDisableRequest),
    UserAdd(pb::AuthUserAddRequest),
    UserDelete(pb::AuthUserDeleteRequest),
    ChangePassword(pb::AuthUserChangePasswordRequest),
    GrantRole(pb::AuthUserGrantRoleRequest),
    RevokeRole(pb::AuthUserRevokeRoleRequest),
    RoleAdd(pb::AuthRoleAddRequest),
    RoleDelete(pb::AuthRoleDeleteRequest),
    GrantPermission(pb::AuthRoleGrantPermissionRequest),
    RevokePermission(pb::AuthRoleRevokePermissionRequest),
    MemberAdd(pb::MemberAddRequest),
    MemberPromote(pb::MemberPromoteRequest),
    MemberUpdate(pb::MemberUpdateRequest),
    MemberRemove(pb::MemberRemoveRequest),
    MoveLeader(pb::MoveLeaderRequest),
    Alarm(pb::AlarmRequest),
}

impl Request {
    /// Whether etcd 3.5 commits its database after this request, which leaves no entries to replay.
    pub fn commits_database(&self) -> bool {
        matches!(
            self,
            Self::Compact(_) | Self::LeaseRevoke(_) | Self::UserDelete(_) | Self::RoleDelete(_)
        )
    }
}

/// A transaction with a failing read and a put. The etcd member that serves the client rejects it,
/// but the other members apply the put.
pub fn write_beside_failing_read() -> Request {
    let read = pb::RangeRequest { key: "a/1".into(), revision: i64::MAX, ..Default::default() };
    let write = pb::PutRequest { key: "a/1".into(), ..Default::default() };
    let ops = [Op::RequestRange(read), Op::RequestPut(write)];
    let success = ops.map(|op| pb::RequestOp { request: Some(op) }).to_vec();
    Request::Txn(pb::TxnRequest { success, ..Default::default() })
}

pub fn plain_put(key: &'static str, value: u64) -> Request {
    let (key, value) = (key.into(), value.to_string().into());
    Request::Put(pb::PutRequest { key, value, ..Default::default() })
}

/// Adds `root`, and a user who may use half of the keys.
pub fn first_users() -> [Request; 6] {
    let grant = |user: &str, role: &str| {
        Request::GrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
    };
    [
        add_user(ROOT, ROOT),
        grant(ROOT, ROOT),
        add_user(USERS[0], PASSWORDS[0]),
        Request::RoleAdd(pb::AuthRoleAddRequest { name: ROLES[0].into() }),
        grant(USERS[0], ROLES[0]),
        grant_permission(ROLES[0].into(), authpb::permission::Type::Readwrite.into(), RANGES[0]),
    ]
}

fn add_user(name: &str, password: &str) -> Request {
    let options = Some(authpb::UserAddOptions { no_password: password.is_empty() });
    let (name, password) = (name.into(), password.into());
    Request::UserAdd(pb::AuthUserAddRequest { name, password, options, ..Default::default() })
}

fn grant_permission(name: String, perm_type: i32, range: (&'static str, &'static str)) -> Request {
    let perm = authpb::Permission { perm_type, key: range.0.into(), range_end: range.1.into() };
    Request::GrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm: Some(perm) })
}

/// Makes the requests of one user.
pub struct Generator<'a> {
    pub rng: &'a mut StdRng,
    /// A recent revision of the store.
    pub revision: i64,
    pub is_root: bool,
    /// Whether to generate requests whose outcome can differ between etcd's members or releases.
    pub has_doubts: bool,
}

impl Generator<'_> {
    /// A request, and the name under which it is counted.
    pub fn request(&mut self) -> (&'static str, Request) {
        match self.rng.random_range(0..100) {
            0..30 => ("put", Request::Put(self.put(true))),
            30..38 => ("delete", Request::Delete(self.delete())),
            38..60 => ("txn", Request::Txn(self.txn(2))),
            60..65 => {
                let age: i64 = self.rng.random_range(-1..20);
                let revision = (self.revision - age).max(0);
                let physical = self.rng.random();
                ("compact", Request::Compact(pb::CompactionRequest { revision, physical }))
            }
            65..73 => {
                let (id, ttl) = (self.lease(), self.rng.random_range(1000..9000));
                ("lease", Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl }))
            }
            73..77 => ("lease", Request::LeaseRevoke(pb::LeaseRevokeRequest { id: self.lease() })),
            _ => ("auth", self.administration()),
        }
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.random_range(0..all.len())]
    }

    fn one_in(&mut self, times: u32) -> bool {
        self.rng.random_ratio(1, times)
    }

    fn lease(&mut self) -> i64 {
        self.rng.random_range(1..=LEASES)
    }

    fn key_or_range(&mut self) -> (Bytes, Bytes) {
        let (key, end) = if self.one_in(4) { self.pick(&RANGES) } else { (self.pick(&KEYS), "") };
        (key.into(), end.into())
    }

    /// Generates a random put. If `extras` is true, the put may also attach a lease or ask for the
    /// previous value.
    fn put(&mut self, extras: bool) -> pb::PutRequest {
        let (ignore_value, ignore_lease) = (self.one_in(10), self.one_in(10));
        let number: u32 = self.rng.random_range(100..1000);
        // The long values span pages of the database, and sectors of the log.
        let repeats = if ignore_value { 0 } else { self.pick(&[0, 1, 1, 1, 1, 1, 1, 1500]) };
        pb::PutRequest {
            key: self.pick(&KEYS).into(),
            value: number.to_string().repeat(repeats).into(),
            lease: if extras && !ignore_lease && self.one_in(3) { self.lease() } else { 0 },
            prev_kv: extras && self.one_in(4),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.key_or_range();
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.one_in(4) }
    }

    fn txn(&mut self, depth: usize) -> pb::TxnRequest {
        pb::TxnRequest {
            compare: (0..self.rng.random_range(0..3)).map(|_| self.compare()).collect(),
            success: (0..self.rng.random_range(1..4)).map(|_| self.op(depth)).collect(),
            failure: (0..self.rng.random_range(0..3)).map(|_| self.op(depth)).collect(),
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let (key, range_end) = self.key_or_range();
        let revision = self.rng.random_range(0..=self.revision);
        let (target, value) = match self.rng.random_range(0..5) {
            0 => (CompareTarget::Version, TargetUnion::Version(self.rng.random_range(0..4))),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(revision)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
            3 => (CompareTarget::Value, TargetUnion::Value("500".into())),
            _ => (CompareTarget::Lease, TargetUnion::Lease(self.lease())),
        };
        let (result, target) = (self.rng.random_range(0..4), target.into());
        pb::Compare { result, target, key, range_end, target_union: Some(value) }
    }

    fn op(&mut self, depth: usize) -> pb::RequestOp {
        // etcd does not always check permissions for reads, nested transactions, leases and
        // `prev_kv`. So generate these only for root, or if requests with an uncertain outcome are
        // wanted (`has_doubts`).
        let is_unrestricted = self.is_root || self.has_doubts;
        let op = match self.rng.random_range(0..8) {
            0 if is_unrestricted && depth > 1 => Op::RequestTxn(self.txn(depth - 1)),
            1 if is_unrestricted => {
                let (key, range_end) = self.key_or_range();
                // etcd does not always detect a failing read. So generate such reads only if
                // requests with an uncertain outcome are wanted (`has_doubts`).
                let revision = if self.has_doubts { self.pick(&[0, 1, 1 << 20]) } else { 0 };
                Op::RequestRange(pb::RangeRequest { key, range_end, revision, ..<_>::default() })
            }
            2 => Op::RequestDeleteRange(self.delete()),
            _ => Op::RequestPut(self.put(is_unrestricted)),
        };
        pb::RequestOp { request: Some(op) }
    }

    fn administration(&mut self) -> Request {
        let (name, role) = (self.pick(&USERS).to_owned(), self.pick(&ROLES).to_owned());
        let password = self.pick(&PASSWORDS);
        let is_doubtful = self.has_doubts && self.one_in(3);
        let range = self.pick(if is_doubtful { &DOUBTFUL_RANGES[..] } else { &RANGES });
        match self.rng.random_range(0..24) {
            0..4 => add_user(&name, if self.one_in(6) { "" } else { password }),
            4 => Request::UserDelete(pb::AuthUserDeleteRequest { name }),
            5..7 => Request::ChangePassword(pb::AuthUserChangePasswordRequest {
                name,
                password: password.into(),
                ..Default::default()
            }),
            7..11 => Request::GrantRole(pb::AuthUserGrantRoleRequest { user: name, role }),
            11 => Request::RevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
            12..15 => Request::RoleAdd(pb::AuthRoleAddRequest { name: role }),
            15 => Request::RoleDelete(pb::AuthRoleDeleteRequest { role }),
            16..22 => grant_permission(role, self.rng.random_range(0..3), range),
            _ => {
                let (key, range_end) = (range.0.into(), range.1.into());
                Request::RevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                })
            }
        }
    }
}
