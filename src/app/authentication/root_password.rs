//! Compares the configured root password with the one that is in force.
//!
//! The configured password never replaces root's, because a restart with outdated settings would
//! then bring a retired password back. So the operator must learn that it is not in force.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Runtime;
use tracing::{info, warn};

use crate::config::Config;
use crate::handlers::{Overview, Server};
use crate::node::ConfiguredPassword;
use crate::os::threads::off_loop;
use crate::os::timer::sleep_aligned;
use crate::start::StartError;
use crate::start::security::{Security, SharedPassword, root_password};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the tasks of a member that has a root password.
pub(in crate::app) fn start(
    runtime: &Runtime,
    config: &Config,
    server: &Server,
    overview: &Overview,
    security: &Security,
) -> Result<(), StartError> {
    if let Some(password) = root_password(config)? {
        super::warn_of_stray_characters(config, &password);
        runtime.spawn(server.clone().keep_authentication_on(password));
        let (config, shared) = (Arc::new(config.clone()), security.shared_password.clone());
        runtime.spawn(follow(config, server.clone(), overview.clone(), shared));
    }
    Ok(())
}

/// Reports whether the configured password is in force, whenever it or root's password changes.
/// Tells `shared` while all members are configured with that password.
async fn follow(config: Arc<Config>, server: Server, overview: Overview, shared: SharedPassword) {
    let mut compared = None;
    loop {
        sleep_aligned(POLL_INTERVAL).await;
        let config = Arc::clone(&config);
        // Ignore read errors: the kubelet may be replacing the file, and the next poll retries.
        let Ok(Ok(Some(password))) = off_loop(move || Ok(root_password(&config))).await else {
            continue;
        };
        // A member that is not ready may not know root's present password.
        let Some(root) = server.root_credential().await.filter(|_| server.is_ready()) else {
            continue;
        };
        let current = Some((password.clone(), root.revision));
        if compared != current {
            let Ok(is_in_force) = server.is_password_of(&root, &password).await else { continue };
            compared = current;
            let found = if is_in_force {
                ConfiguredPassword::InForce { revision: root.revision }
            } else {
                ConfiguredPassword::NotInForce
            };
            log(server.handle().conditions().root_password.replace(found), found);
        }
        let members = overview.view().members.into_iter();
        let reported = members.map(|member| member.report?.conditions.root_password);
        shared.set(is_shared(reported, root.revision).then_some(password));
    }
}

/// Whether each member has `reported` that it has the password which root got at `revision`.
fn is_shared(
    mut reported: impl Iterator<Item = Option<ConfiguredPassword>>,
    revision: u64,
) -> bool {
    reported.all(|found| found == Some(ConfiguredPassword::InForce { revision }))
}

fn log(before: Option<ConfiguredPassword>, found: ConfiguredPassword) {
    if found == ConfiguredPassword::NotInForce {
        warn!(
            "the password in RAFT_ROOT_PASSWORD or its file is not in force: root has another \
             password. To put it in force, log in as root with that other password, and run \
             `etcdctl user passwd root`. Otherwise configure root's present password"
        );
    } else if before == Some(ConfiguredPassword::NotInForce) {
        info!("the configured root password is in force");
    }
}

#[cfg(test)]
mod tests {
    use super::ConfiguredPassword::{InForce, NotInForce};
    use super::*;

    #[test]
    fn password_is_shared_only_if_every_member_has_reported_the_present_one() {
        for (other, expected, case) in [
            (Some(InForce { revision: 7 }), true, "the change is complete"),
            (Some(InForce { revision: 3 }), false, "the report is older than the change"),
            (Some(NotInForce), false, "the member still has the old password"),
            (None, false, "the member has not reported, or runs 0.7.0"),
        ] {
            let reported = [Some(InForce { revision: 7 }), other];
            assert_eq!(is_shared(reported.into_iter(), 7), expected, "{case}");
        }
    }
}
