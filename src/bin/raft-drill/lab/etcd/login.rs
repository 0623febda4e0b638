//! `--login`: the application's user, and the lab's own tokens.

use crate::shared::grpc::{CallError, Link};
use raft_node::proto::etcdserverpb as pb;
use rand::distr::{Alphanumeric, SampleString as _};
use std::sync::Arc;
use std::time::Duration;

/// The application's user. The lab itself is `root`, so that its tokens outlast the faults.
pub const USER: &str = "app";
pub const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
pub const AUTH_ENABLE: &str = "/etcdserverpb.Auth/AuthEnable";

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

/// Logs `link` in whenever its member refuses a read. etcd forgets its tokens at a restart.
pub async fn stay_logged_in(link: Arc<Link>, password: String) {
    let login = pb::AuthenticateRequest { name: "root".to_owned(), password };
    let read = pb::RangeRequest { key: vec![0].into(), serializable: true, ..Default::default() };
    loop {
        let found =
            link.unary::<pb::RangeResponse>(crate::shared::grpc::RANGE, &read, DEADLINE).await;
        if matches!(found, Err(CallError::Status { .. }))
            && let Ok(pb::AuthenticateResponse { token, .. }) =
                link.unary(AUTHENTICATE, &login, DEADLINE).await
        {
            link.set_token(&token);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
