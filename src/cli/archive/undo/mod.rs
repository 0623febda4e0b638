//! The command `undo`: returns one prefix of the running cluster to its archived state.
//!
//! The undo writes new revisions, so history stays and watches see ordinary events. Each write
//! applies only if its key is still as the preview found it.

mod client;
mod cluster;
mod plan;

use std::io;

use bytes::Bytes;

use crate::archive::{Error, Moment, Restored};
use crate::config::NodeConfig;
use crate::proto::mvccpb::KeyValue;

use super::command::{Consent, UndoOptions};
use super::listed::Listed;
use super::text::{Refusal, keys, print, remark, report, word};

use client::Access;
use cluster::Span;
use plan::{Change, Planner, Skip, Verb, contradicts};

/// Keys of each kind that a preview lists without `--keys`. Skipped keys are always named.
const LISTED_MAX: usize = 20;
const VERBS: [(Verb, &str); 3] =
    [(Verb::Delete, "delete"), (Verb::Revert, "revert"), (Verb::Recreate, "recreate")];

pub(super) async fn undo(
    listed: Listed<'_>,
    config: &NodeConfig,
    options: &UndoOptions<'_>,
) -> Result<(), Refusal> {
    let access = Access::new(options.connection, config).map_err(Refusal::wrong)?;
    let span = Span::of(&options.prefix);
    // A wrong address or password shows before the replay. Each later step connects again, because
    // the replay and the question leave a connection unattended.
    let mut client = access.connect().await?;
    let header = cluster::header(&mut client, &span).await;
    let cluster_id =
        header.map_err(|status| client.refusal("read the prefix", &status))?.cluster_id;
    drop(client);
    let (target, restored) = archived(listed, cluster_id, options).await?;
    let (mut changes, read_at) = plan(&access, &span, target, restored, options).await?;
    let due = changes.iter().filter(|change| change.skip.is_none()).count();
    preview(&changes, options)?;
    if due == 0 {
        return print("Nothing is to be written.");
    }
    match options.consent {
        Consent::DryRun => return Ok(()),
        Consent::Ask => confirm(due)?,
        Consent::Given => {}
    }
    let skipped = changes.len() - due;
    changes.retain(|change| change.skip.is_none());
    let (mut client, mut written) = (access.connect().await?, 0);
    let mut outcome = cluster::skip_rewritten(&mut client, &span, read_at, &mut changes).await;
    if outcome.is_ok() {
        outcome = cluster::write(&mut client, &mut changes, &mut written).await;
    }
    skipped_lines(&changes).for_each(|line| report(&line));
    if let Err(status) = outcome {
        let Refusal(code, why) = client.refusal("finish the undo", &status);
        let rest = format!("At least {} were written. Repeat the command", keys(written));
        return Err(Refusal(
            code,
            format!("{why}. {rest} with --to {} for the rest", target.revision),
        ));
    }
    let skipped = keys(skipped + due - written);
    report(&format!(
        "Returned {} to revision {}. Skipped {skipped}.",
        keys(written),
        target.revision
    ));
    match changes.iter().filter(|one| one.skip.as_ref().is_some_and(Skip::is_failure)).count() {
        0 => Ok(()),
        failed => Err(Refusal::needs_attention(format!("{} could not be written", keys(failed)))),
    }
}

/// The target, and the store at the target.
async fn archived(
    mut listed: Listed<'_>,
    cluster_id: u64,
    options: &UndoOptions<'_>,
) -> Result<(Moment, Restored), Refusal> {
    const OTHERS: &str = "`raft-node archive list` shows the histories of other cluster ids, as \
                          from before a restore. To use one, name it with --history";
    let all = listed.catalogs.len();
    listed.catalogs.retain(|one| options.history.is_some() || one.cluster_id() == cluster_id);
    if listed.catalogs.is_empty() {
        let why = format!("the archive has no history of the cluster {cluster_id:016x}. {OTHERS}");
        return Err(Refusal::needs_attention(why));
    }
    let (_, restored) = listed.replay(options.to, options.history).await.map_err(|failure| {
        let may_be_elsewhere =
            matches!(failure.error, Error::Outside(_)) && listed.catalogs.len() < all;
        let Refusal(code, why) = failure.into();
        Refusal(code, if may_be_elsewhere { format!("{why}. {OTHERS}") } else { why })
    })?;
    let target = Moment { revision: restored.end.revision, time_ms: restored.time_ms };
    Ok((target, restored))
}

/// The archived keys of a range, as a client gets them.
fn archived_keys(restored: &Restored, key: &Bytes, range_end: &Bytes) -> Vec<KeyValue> {
    let found = restored.keys(key.clone(), range_end.clone()).into_iter();
    let found = found.map(|kv| KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    });
    found.collect()
}

/// The changes, and a revision from before the first read.
async fn plan(
    access: &Access,
    span: &Span,
    target: Moment,
    restored: Restored,
    options: &UndoOptions<'_>,
) -> Result<(Vec<Change>, i64), Refusal> {
    let mut client = access.connect().await?;
    // After a mistake, the prefix itself often has no key left that could identify the cluster.
    let sample = cluster::sample(&mut client, target.revision).await;
    let sample = sample.map_err(|status| client.refusal("identify the cluster", &status))?;
    let foreign = sample.iter().find(|kv| {
        contradicts(kv, archived_keys(&restored, &kv.key, &Bytes::new()).first(), target.revision)
    });
    let earlier = archived_keys(&restored, &span.key, &span.range_end);
    drop(restored);
    let mut planner = Planner::new(earlier, target.revision, options.scope);
    let read = async {
        let read_at = cluster::header(&mut client, span).await?.revision;
        cluster::scan(&mut client, span.clone(), &mut planner).await?;
        let (mut changes, contradiction) = planner.finish();
        cluster::skip_ended_leases(&mut client, &mut changes).await?;
        Ok((changes, contradiction, read_at))
    };
    let (changes, contradiction, read_at) =
        read.await.map_err(|status| client.refusal("read the prefix", &status))?;
    // Many clusters share a cluster id.
    let evidence = match contradiction.or(foreign.map(|kv| kv.key.clone())) {
        Some(key) => Some(format!("its key {} differs, although it is older", word(&key))),
        None => (read_at < target.revision).then(|| format!("it is only at revision {read_at}")),
    };
    if let Some(evidence) = evidence {
        let why = format!("the cluster at {} never had {target}: {evidence}", client.address);
        if !options.allows_other_cluster {
            let remedy = "Check --endpoints, RAFT_ARCHIVE_URL and any --history. To copy the keys \
                          into this cluster anyway, add --other-cluster";
            return Err(Refusal::needs_attention(format!("{why}. {remedy}")));
        }
        remark(&format!("warning: {why}"));
    } else if sample.is_empty() {
        let why = "no older key outside the prefix could be compared with the archive";
        remark(&format!("warning: {why}, so check that {} is the right cluster", client.address));
    }
    let place = match &options.prefix[..] {
        [] => "all keys".to_owned(),
        prefix => format!("the keys under {}", word(prefix)),
    };
    print(&format!("To return {place} at {} to {target}:", client.address))?;
    Ok((changes, read_at))
}

fn preview(changes: &[Change], options: &UndoOptions<'_>) -> Result<(), Refusal> {
    let due = || changes.iter().filter(|change| change.skip.is_none());
    let mut tally = Vec::new();
    for (verb, name) in VERBS {
        let listed_max = if options.lists_all_keys { usize::MAX } else { LISTED_MAX };
        let of_verb = || due().filter(|change| change.verb() == verb);
        for change in of_verb().take(listed_max) {
            print(&format!("  {name:8} {}", word(&change.key)))?;
        }
        let count = of_verb().count();
        if count > listed_max {
            print(&format!("  {name:8} … and {}, which --keys lists", keys(count - listed_max)))?;
        }
        tally.extend((count > 0).then(|| format!("{name} {}", keys(count))));
    }
    skipped_lines(changes).try_for_each(|line| print(&line))?;
    let skipped = changes.len() - due().count();
    tally.extend((skipped > 0).then(|| format!("skip {}", keys(skipped))));
    if !tally.is_empty() {
        print(&format!("This will {}.", tally.join(", ")))?;
    }
    if changes.iter().any(|change| change.skip == Some(Skip::Leased)) {
        print("--include-leased also returns the keys of live leases, which may break locks.")?;
    }
    if let leased @ 1.. = due().filter(|change| change.is_leased).count() {
        let risk = "A client may lose a lock without noticing.";
        print(&format!("That includes {} with a live lease. {risk}", keys(leased)))?;
    }
    Ok(())
}

fn skipped_lines(changes: &[Change]) -> impl Iterator<Item = String> {
    changes.iter().filter_map(|change| {
        Some(format!("  skip     {}: {}", word(&change.key), change.skip.as_ref()?.reason()))
    })
}

fn confirm(due: usize) -> Result<(), Refusal> {
    remark(&format!("Write {}? Type yes:", keys(due)));
    let mut answer = String::new();
    let is_read = io::stdin().read_line(&mut answer).is_ok();
    if is_read && ["yes", "y"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        return Ok(());
    }
    Err(Refusal::needs_attention("Nothing was written. To write without the question, add --yes"))
}
