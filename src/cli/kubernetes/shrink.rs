//! The command `raft-node shrink`: removes the members of surplus pods while those pods still run,
//! so that a quorum remains at every step. Chart 0.3.0 runs it in `helm upgrade` and
//! `helm rollback`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use tokio::net::lookup_host;

use crate::cli::client::StepFailure;
use crate::cli::outcome::{block_on, complain, say};
use crate::config::PodAddress;
use crate::output::exit;
use crate::proto::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::etcdserverpb::{Member, MemberRemoveRequest};

use super::remote::Remote;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    remote: Remote,
    /// The peer address of the highest pod that stays. `RAFT_JOIN` lists the present pods
    #[arg(value_parser = |raw: &str| PodAddress::parse(raw).ok_or(POD_ADDRESS))]
    last_pod: PodAddress,
    /// Remove no member, and fail if one is surplus
    #[arg(long)]
    check: bool,
}

const POD_ADDRESS: &str = "expected a pod's address, such as store-3.members:5001";

/// How long to keep retrying after the start or the last successful removal.
const TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) fn run(Arguments { remote, last_pod, check }: &Arguments) -> ExitCode {
    match remote.address() {
        Ok(_) => block_on(shrink(remote, last_pod, *check)).unwrap_or_else(|code| code),
        Err(why) => complain(exit::CONFIGURATION, why),
    }
}

async fn shrink(remote: &Remote, last: &PodAddress, only_checks: bool) -> ExitCode {
    let name = last.name_of(last.ordinal);
    let mut is_shrinking = has_later_pod(last).await;
    let mut progress = Instant::now();
    loop {
        let failure = match step(remote, last, only_checks, &mut is_shrinking).await {
            Ok(true) => {
                progress = Instant::now();
                continue;
            }
            Ok(false) => {
                say(&format!("nothing is left to remove: no pod after {name} is a member"));
                return ExitCode::from(exit::CLEAN);
            }
            Err(failure) => failure,
        };
        let why = failure.why;
        // Ignore the failure if the Helm upgrade deletes no pod. Such an upgrade may be meant to
        // repair a cluster that is down.
        if !is_shrinking {
            say(&format!("there is no pod after {name}. The members were not checked: {why}"));
            return ExitCode::from(exit::CLEAN);
        }
        if failure.is_lasting || progress.elapsed() > TIMEOUT {
            let code = if failure.is_lasting { exit::CONFIGURATION } else { exit::UNHEALTHY };
            let why = format!("cannot scale down, so the pods after {name} have to stay: {why}");
            return complain(code, &why);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Whether there is a pod with a higher ordinal than `last`. Checks both `RAFT_JOIN` and DNS,
/// because `kubectl scale` adds and stops pods without updating `RAFT_JOIN`.
async fn has_later_pod(last: &PodAddress) -> bool {
    let present = std::env::var("RAFT_JOIN").unwrap_or_default();
    let is_listed = present.split(',').any(|pod| last.ordinal_of(pod) > Some(last.ordinal));
    match last.sibling(last.ordinal + 1) {
        Some(next) if !is_listed => lookup_host(next.as_str()).await.is_ok(),
        _ => is_listed,
    }
}

/// Removes the highest surplus member, and returns whether there was one. Each step reconnects,
/// because the Service may have routed the last connection to the removed member.
async fn step(
    remote: &Remote,
    last: &PodAddress,
    only_checks: bool,
    is_shrinking: &mut bool,
) -> Result<bool, StepFailure> {
    let access = remote.access()?;
    let mut client = access.connect().await?;
    let listed = client.members().await;
    let members = client.check("list the members", listed).await?.members;
    let Some((ordinal, id)) = surplus(&members, last) else { return Ok(false) };
    *is_shrinking = true;
    let name = last.name_of(ordinal);
    if only_checks {
        return Err(StepFailure::lasting(format!(
            "{name} is a member, and the chart's values have no `replicas`: set replicas to the \
             number of pods that you want"
        )));
    }
    let call = async |channel, request| ClusterClient::new(channel).member_remove(request).await;
    let removed = client.call(MemberRemoveRequest { id }, call).await;
    client.check(&format!("remove {name}"), removed).await?;
    say(&format!("removed {name}"));
    Ok(true)
}

/// The pod ordinal and member id of the member with the highest ordinal, if that is above `last`.
fn surplus(members: &[Member], last: &PodAddress) -> Option<(u64, u64)> {
    let pod = |member: &Member| {
        let (_, address) = member.peer_ur_ls.first()?.split_once("://")?;
        Some((last.ordinal_of(address)?, member.id))
    };
    members.iter().filter_map(pod).filter(|(ordinal, _)| *ordinal > last.ordinal).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_down_first_removes_the_member_with_the_highest_pod_ordinal() {
        let members = [(1, "s-3.m.n"), (9, "s-4.m.n"), (7, "s-5.m.n"), (8, "s-6.m.other")].map(
            |(id, host)| Member {
                id,
                peer_ur_ls: vec![format!("https://{host}.svc:5001")],
                ..Member::default()
            },
        );
        let after = |last| surplus(&members, &PodAddress::parse(last).unwrap());
        assert_eq!(after("s-3.m.n.svc:5001"), Some((5, 7)));
        assert_eq!(after("s-5.m.n.svc:5001"), None);
    }
}
