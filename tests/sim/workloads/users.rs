//! The auth workload. In some runs, clients and watches act as users. Administrators keep changing
//! users, roles and permissions, and turn authentication on and off.
//!
//! Users and roles are part of the state, so the linearizability check covers them. An acknowledged
//! revocation or grant must apply to every later request, on every member.

use bytes::Bytes;
use harness::checkers::{Request, Sender};
use raft_node::kv::{AuthRequest, Command, Permission, PermissionKind};

use crate::plan::{Plan, stream};
use crate::rng::Rng;
use crate::simulator::Simulator;
use crate::workloads::clients::Client;

const ROOT: &str = "root";
const USERS: [&str; 2] = ["ann", "bob"];
const ROLES: [&str; 2] = ["some", "other"];

/// The parameters of the administrators of a run.
#[derive(Clone, Copy, Debug)]
pub struct Administering {
    /// The number of administrators.
    pub administrators: usize,
}

impl Administering {
    /// Draws the parameters from a seed; about every third run has administrators.
    pub fn draw(seed: u64) -> Option<Self> {
        let mut rng = Rng::new(seed, stream::USERS);
        rng.one_in(3).then(|| Self { administrators: rng.between(1, 2) as usize })
    }
}

/// The clients of a run.
pub fn clients(plan: &Plan) -> Vec<Client> {
    let mut rng = Rng::new(plan.seed, stream::USERS + 2);
    let sender = |_| plan.administering.map_or(Sender::Nobody, |_| any_sender(&mut rng));
    let senders: Vec<Sender> = (0..plan.workload.clients).map(sender).collect();
    let clients = senders.into_iter().enumerate();
    let clients = clients.map(|(at, sender)| Client::new(at % plan.members, sender));
    let administrators = plan.administering.map_or(0, |administering| administering.administrators);
    let administrators = (0..administrators).map(|at| {
        let mut client = Client::new(at % plan.members, root());
        client.administers = true;
        client
    });
    clients.chain(administrators).collect()
}

/// The user that may do anything.
pub fn root() -> Sender {
    user(ROOT)
}

fn user(name: &str) -> Sender {
    Sender::User(name.into())
}

/// A random user, or sometimes an anonymous sender.
pub fn any_sender(rng: &mut Rng) -> Sender {
    match rng.below(8) {
        0 => Sender::Nobody,
        1 | 2 => root(),
        _ => user(rng.pick(&USERS)),
    }
}

impl Simulator {
    /// Generates an administrator's next request. The first seven requests set up users and enable
    /// authentication. Later requests are random changes.
    pub fn administer(&mut self) -> Request {
        self.administered += 1;
        let number = self.administered;
        let rng = &mut self.users_rng;
        let add = |name: &str| AuthRequest::UserAdd {
            name: name.to_owned(),
            password_hash: Bytes::new(),
            no_password: true,
        };
        let grant = |name: &str, role: &str| AuthRequest::UserGrantRole {
            name: name.to_owned(),
            role: role.to_owned(),
        };
        // Give each `Enable` a unique secret, which identifies the request in the log.
        let enable = || AuthRequest::Enable { secret: number.to_be_bytes().to_vec().into() };
        let (user, role) = (rng.pick(&USERS), rng.pick(&ROLES));
        let name = role.to_owned();
        let request = match number {
            1 => add(ROOT),
            2 => grant(ROOT, ROOT),
            3 => add(USERS[0]),
            4 => AuthRequest::RoleAdd { name: ROLES[0].to_owned() },
            5 => grant(USERS[0], ROLES[0]),
            6 => {
                let permission = Some(permission(rng, self.plan.workload.keys));
                AuthRequest::RoleGrantPermission { name: ROLES[0].to_owned(), permission }
            }
            7 => enable(),
            // Later requests are random. Some repeat a setup request, in case the first was lost.
            _ => match rng.below(24) {
                0 => add(ROOT),
                1 => grant(ROOT, ROOT),
                2 | 3 => add(user),
                4 => AuthRequest::UserDelete { name: user.to_owned() },
                5..=7 => grant(user, role),
                8 | 9 => AuthRequest::UserRevokeRole { name: user.to_owned(), role: name },
                10 => AuthRequest::RoleAdd { name },
                11 => AuthRequest::RoleDelete { name },
                12..=17 => {
                    let permission = Some(permission(rng, self.plan.workload.keys));
                    AuthRequest::RoleGrantPermission { name, permission }
                }
                18..=20 => {
                    let Permission { key, range_end, .. } =
                        permission(rng, self.plan.workload.keys);
                    AuthRequest::RoleRevokePermission { name, key, range_end }
                }
                21 => AuthRequest::Disable,
                _ => enable(),
            },
        };
        Request::Write(Command::Auth(request))
    }
}

/// A random permission on all keys, on a range or on a single key.
fn permission(rng: &mut Rng, keys: u64) -> Permission {
    let kind = rng.pick(&[
        PermissionKind::Read,
        PermissionKind::Write,
        PermissionKind::ReadWrite,
        PermissionKind::ReadWrite,
    ]);
    let (key, range_end) = match rng.below(4) {
        0 | 1 => (Bytes::from_static(b"k"), Bytes::from_static(b"l")),
        2 => (format!("k{}", rng.below(keys)).into(), Bytes::from_static(b"l")),
        _ => (format!("k{}", rng.below(keys)).into(), Bytes::new()),
    };
    Permission { kind, key, range_end }
}
