//! From settings and a data directory to a member that can run (etcd: `etcdserver/bootstrap.go`).
//!
//! 1. [`identify`] returns the member's [`Identity`]. An [`import`] of etcd's data comes first.
//!    In a [`pod`], the other pods have a say.
//! 2. [`find_cluster`] takes the [`route`](mod@route) for the directory, and may [`join`] one of
//!    its [`sponsors`].
//! 3. [`open`] replays the directory, after [`restore`] or [`force`] have had their turn.
//! 4. If the directory is damaged or fenced, now or while the member runs, [`wipe`] says whether
//!    the member may join again with an empty one.
//!
//! Each of these reads its `Facts`, calls a `decide` that does no I/O, and then acts. Whether the
//! opened member takes part in Raft is decided by [`node::survey`](crate::node::survey).

mod ask;
mod bootstrap;
pub(crate) mod capacity;
mod early_port;
mod error;
pub(crate) mod fence;
pub mod force;
mod growth;
pub(crate) mod identify;
mod identity;
pub(crate) mod import;
pub(crate) mod join;
mod json_file;
mod known_members;
pub(crate) mod listeners;
pub mod open;
pub mod pod;
pub mod restore;
pub mod route;
pub(crate) mod security;
pub mod sponsors;
pub mod wipe;

use crate::config::NodeConfig;
use crate::storage::{self, RealDisk};

use identity::is_launched;
use route::{Directory, Route, route};
use security::Security;

pub(crate) use ask::Awaited;
pub(crate) use bootstrap::Bootstrap;
pub(crate) use error::list;
pub use error::{NewClusterError, RestoreError, StartError};
pub(crate) use identity::{Identity, formation};

/// The cluster of this member. Joins it first, if necessary.
pub(crate) async fn find_cluster(
    config: &NodeConfig,
    identity: &Identity,
    security: &Security,
    awaited: &Awaited,
) -> Result<Bootstrap, StartError> {
    restore::etcd_directory::check(config, identity)?;
    let disk = RealDisk::open(&config.data_dir)?;
    let directory = Directory::read(&disk)?;
    if directory.fence.is_none() && !directory.is_rejoined && !directory.is_formed {
        force::check_empty(config, identity)?;
    }
    let accepted = if directory.fence.is_none() { accepted_by(&disk)? } else { None };
    let may_ask = match accepted {
        Some(cluster_id) => may_ask_again(config, identity, &disk, cluster_id)?,
        None => false,
    };
    let is_initial = !identity.peers.is_empty() || identity.imported.is_some();
    growth::check(config, is_initial, directory.is_formed || directory.is_rejoined)?;
    let as_configured = || {
        let cluster_id = accepted.expect("such a directory names its cluster");
        Bootstrap::joined(cluster_id, identity.peer_addresses())
    };
    match route(directory, is_initial, may_ask) {
        Route::Refuse(fence) | Route::Rejoin(fence) => Err(StartError::Fenced(fence)),
        Route::OpenInitial => {
            if let Some(outcome) = &identity.imported {
                return Ok(Bootstrap::imported(outcome));
            }
            let may_form = is_launched(config) && identity.may_form_empty(config);
            if may_form && !storage::has_data(&disk) {
                import::running_etcd::check(identity, security).await?;
            }
            restore::archive::stage(config, &disk).await?;
            open::initial_cluster(config, identity, &disk)
        }
        Route::OpenAccepted => Ok(as_configured()),
        Route::RepeatRejoin => {
            let asked = join::repeat_rejoin(config, identity, security, &disk, awaited).await?;
            Ok(asked.unwrap_or_else(as_configured))
        }
        Route::Join => join::join(config, identity, security, &disk, awaited).await,
    }
}

/// The cluster that accepted this directory as a replacement, or else its original cluster.
fn accepted_by(disk: &RealDisk) -> Result<Option<u64>, StartError> {
    Ok(match storage::rejoined(disk)? {
        Some(rejoined) => Some(rejoined.cluster_id),
        None => storage::identity(disk)?.map(|owner| owner.cluster_id),
    })
}

/// Whether a node may ask for the present members, although its directory belongs to `cluster_id`.
fn may_ask_again(
    config: &NodeConfig,
    identity: &Identity,
    disk: &RealDisk,
    cluster_id: u64,
) -> Result<bool, StartError> {
    // The directory of another member is refused when it is opened.
    let owner = storage::identity(disk)?.map(|owner| owner.node_id);
    let is_own = owner.is_none_or(|owner| owner == identity.node_id());
    let is_forced = force::is_asked_of(config, identity, cluster_id);
    Ok(is_own && !identity.others.is_empty() && !is_forced)
}
