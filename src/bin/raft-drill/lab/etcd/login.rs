//! `--login`: the application's user, and the lab's own tokens.

use super::client::{Client, within};
use raft_node::proto::etcdserverpb as pb;
use rand::distr::{Alphanumeric, SampleString as _};
use std::time::Duration;

/// The application's user. The lab itself is `root`, so that its tokens outlast the faults.
pub const USER: &str = "app";

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const DEADLINE: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct Passwords {
    pub user: String,
    pub root: String,
}

impl Passwords {
    pub fn random() -> Self {
        let password = || Alphanumeric.sample_string(&mut rand::rng(), 24);
        Self { user: password(), root: password() }
    }

    /// The requests that create both users.
    pub fn users(&self) -> [(pb::AuthUserAddRequest, pb::AuthUserGrantRoleRequest); 2] {
        [(USER, &self.user), ("root", &self.root)].map(|(name, password)| {
            let (name, password) = (name.to_owned(), password.clone());
            let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: "root".into() };
            (pb::AuthUserAddRequest { name, password, ..Default::default() }, grant)
        })
    }

    /// A request that invalidates the application's tokens by setting its password again,
    /// unchanged.
    pub fn renewal(&self) -> pb::AuthUserChangePasswordRequest {
        let (name, password) = (USER.to_owned(), self.user.clone());
        pb::AuthUserChangePasswordRequest { name, password, ..Default::default() }
    }
}

/// Logs `client` in whenever a read fails. etcd forgets its tokens at a restart.
pub async fn stay_logged_in(client: Client, password: String) {
    let login = pb::AuthenticateRequest { name: "root".to_owned(), password };
    let read = pb::RangeRequest { key: vec![0].into(), serializable: true, ..Default::default() };
    loop {
        if within(DEADLINE, client.kv().range(read.clone())).await.is_err()
            && let Ok(answer) = within(DEADLINE, client.auth().authenticate(login.clone())).await
        {
            client.set_token(&answer.token);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
