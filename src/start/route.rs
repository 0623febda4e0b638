//! Chooses how a member starts, from its data directory alone.

use crate::storage::{self, Disk, Fence};
use crate::testpoints::mutate;

/// The state of a data directory before it is opened.
#[derive(Clone, Debug)]
pub struct Directory {
    /// Why it must not be served.
    pub fence: Option<Fence>,
    /// Whether it has an identity.
    pub is_formed: bool,
    /// Whether a cluster has accepted it in place of a lost one.
    pub is_rejoined: bool,
    /// Whether its log goes beyond the initial entry of a new cluster.
    pub has_history: bool,
}

impl Directory {
    /// Reads the state without locking or changing the directory.
    pub fn read<D: Disk>(disk: &D) -> Result<Self, storage::Error> {
        let fence = Fence::read(disk)?;
        mutate!(FenceForgotten => let fence = None);
        if fence.is_some() {
            // A damaged directory must not bypass the fence by being rebuilt.
            return Ok(Self { fence, is_formed: true, is_rejoined: false, has_history: true });
        }
        Ok(Self {
            fence,
            is_rejoined: storage::rejoined(disk)?.is_some(),
            is_formed: storage::identity(disk)?.is_some(),
            has_history: storage::has_data(disk),
        })
    }
}

/// The way in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// The member does not start.
    Refuse(Fence),
    /// It asks the cluster to accept an empty directory in place of this one.
    Rejoin(Fence),
    /// It was accepted with this directory, and asks again to learn the present members.
    RepeatRejoin,
    /// It asks a cluster to add it.
    Join,
    /// It opens the directory. An empty one begins with the initial members.
    OpenInitial,
    /// It opens the directory of a member that a cluster has accepted.
    OpenAccepted,
}

/// The route of a member. `is_initial`: its settings list it as an initial member. `may_ask`: they
/// name other members, and nothing else in them has to be answered first.
pub fn route(directory: Directory, is_initial: bool, may_ask: bool) -> Route {
    let Directory { fence, is_formed, is_rejoined, has_history } = directory;
    // Without data it knows only the configured members, which may have been replaced.
    let asks_again = may_ask && !has_history;
    match fence {
        Some(fence) if fence.reason.is_rebuilt() => Route::Rejoin(fence),
        Some(fence) => Route::Refuse(fence),
        None if is_rejoined && asks_again => Route::RepeatRejoin,
        None if is_rejoined => Route::OpenAccepted,
        None if is_initial => Route::OpenInitial,
        None if !is_formed || asks_again => Route::Join,
        None => Route::OpenAccepted,
    }
}

#[cfg(test)]
mod tests {
    use super::Route::{Join, OpenAccepted, OpenInitial, RepeatRejoin};
    use super::*;
    use crate::storage::FenceReason;

    /// For an initial member that may ask and one that may not; then for an added one.
    fn routes(directory: &Directory) -> [Route; 4] {
        [(true, true), (true, false), (false, true), (false, false)]
            .map(|(is_initial, may_ask)| route(directory.clone(), is_initial, may_ask))
    }

    #[test]
    fn member_asks_a_cluster_only_while_it_has_no_history() {
        for (is_formed, is_rejoined, has_history, expected) in [
            (false, false, false, [OpenInitial, OpenInitial, Join, Join]),
            (true, false, false, [OpenInitial, OpenInitial, Join, OpenAccepted]),
            (true, false, true, [OpenInitial, OpenInitial, OpenAccepted, OpenAccepted]),
            (false, true, false, [RepeatRejoin, OpenAccepted, RepeatRejoin, OpenAccepted]),
            (true, true, false, [RepeatRejoin, OpenAccepted, RepeatRejoin, OpenAccepted]),
            (true, true, true, [const { OpenAccepted }; 4]),
        ] {
            let directory = Directory { fence: None, is_formed, is_rejoined, has_history };
            assert_eq!(routes(&directory), expected, "{directory:?}");
        }
    }

    #[test]
    fn fenced_directory_is_never_opened() {
        let fence = |reason| Fence { reason, contacts: Vec::new(), witness: None };
        let (emptied, cloned) = (fence(FenceReason::Emptied), fence(FenceReason::Cloned));
        for (fence, expected) in
            [(emptied.clone(), Route::Rejoin(emptied)), (cloned.clone(), Route::Refuse(cloned))]
        {
            let directory = Directory {
                fence: Some(fence),
                is_formed: true,
                is_rejoined: false,
                has_history: true,
            };
            assert!(routes(&directory).iter().all(|route| *route == expected), "{directory:?}");
        }
    }
}
