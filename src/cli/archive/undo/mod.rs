//! The command `undo`: takes back archived changes in the running cluster, or returns keys to an
//! archived state.
//!
//! `goals` reads the archive, `plan` compares that with the cluster, and `cluster` writes. The undo
//! writes new revisions, so history stays and watches see ordinary events. Each write applies only
//! if its key is still as the preview found it.

mod cluster;
mod goals;
mod interruption;
mod plan;
mod preview;

use std::time::{Duration, Instant};

use tokio::time::sleep;
use tonic::Status;

use crate::archive::{Change as Archived, Moment, Target, Window};
use crate::cli::client::{Access, Client, NO_PASSWORD};
use crate::config::NodeConfig;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::proto::mvccpb::KeyValue;

use super::command::{Aim, Consent, UndoOptions};
use super::filter::Slips;
use super::listed::Listed;
use super::text::{Refusal, grouped, keys, print, remark, report, word};

use cluster::Span;
use goals::{Ending, Goals, OTHER_HISTORIES};
use interruption::{Interruptions, continuation};
use plan::{Change, Left, Plan, Planner, Skip, contradicts};
use preview::{confirm, preview, skipped_lines};

/// How long an upload may take, beyond the interval between two.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const DONE: &str = "The undo has been done already.";
const DONE_IN_PART: &str =
    "The skipped keys are NOT restored. The other keys have their earlier state already.";

pub(super) async fn undo(
    mut listed: Listed<'_>,
    config: &NodeConfig,
    options: &UndoOptions<'_>,
) -> Result<(), Refusal> {
    let access = options.connection.access(Some(config)).map_err(Refusal::wrong)?;
    if let Some((_, None)) = access.login {
        return Err(Refusal::wrong(NO_PASSWORD));
    }
    // A wrong address or password shows before the replay. Each later step connects again, because
    // the replay and the question leave a connection unattended.
    let header = identify(&access, options).await?;
    if let Aim::Changes(window) = options.aim {
        let interval = config.archiving.as_ref().map_or(Duration::ZERO, |one| one.interval);
        await_upload(&mut listed, &header, window, 2 * interval + UPLOAD_TIMEOUT).await?;
    }
    let (cluster_id, all) = (header.cluster_id, listed.catalogs.len());
    listed.catalogs.retain(|one| options.history.is_some() || one.cluster_id() == cluster_id);
    if listed.catalogs.is_empty() {
        let why = format!("the archive has no history of the cluster {cluster_id:016x}");
        return Err(Refusal::needs_attention(format!("{why}. {OTHER_HISTORIES}")));
    }
    let mut goals = goals::read(&listed, listed.catalogs.len() < all, options).await?;
    let (plan, read_at) = plan(&access, &mut goals, options).await?;
    preview(&plan.changes, options.lists_all_keys)?;
    let due = plan.changes.iter().filter(|change| change.skip.is_none()).count();
    if due == 0 {
        let why = check_nothing_is_due(&listed, &access, goals, &plan, options).await?;
        return print(&format!("Nothing is to be written. {why}"));
    }
    let spans = std::mem::take(&mut goals.spans);
    let history = match options.history {
        Some(_) => format!(" --history {}", goals.catalog.history),
        None => listed.history_flag(goals.catalog),
    };
    let continuation = continuation(options, &(goals.flags() + &history));
    let state = match goals.revisions {
        Some((first, _)) => format!("the state before revision {first}"),
        None => format!("revision {}", goals.moment().revision),
    };
    drop(goals);
    match options.consent {
        Consent::DryRun => return Ok(()),
        Consent::Ask => confirm(due)?,
        Consent::Given => {}
    }
    let (mut changes, mut written) = (plan.changes, 0);
    let planned = changes.len();
    changes.retain(|change| change.skip.is_none());
    let mut interruptions = Interruptions::catch()?;
    let outcome = tokio::select! {
        outcome = write(&access, &spans, read_at, &mut changes, &mut written) => outcome,
        interruption = interruptions.next() => Err(interruption),
    };
    skipped_lines(&changes).for_each(|line| report(&line));
    if let Err(Refusal(code, why)) = outcome {
        // The last batch may have been written without an acknowledgement.
        let progress = format!("At least {} of {} were written", grouped(written), keys(due));
        return Err(Refusal(code, format!("{why}. {progress}. {continuation}")));
    }
    report(&format!("Returned {} to {state}. Skipped {}.", keys(written), keys(planned - written)));
    match changes.iter().filter(|one| one.skip.as_ref().is_some_and(Skip::is_failure)).count() {
        0 => Ok(()),
        failed => Err(Refusal::needs_attention(format!("{} could not be written", keys(failed)))),
    }
}

/// Writes the `changes` of a plan that has read `spans` since the revision `read_at`, and counts
/// the acknowledged keys in `written`.
async fn write(
    access: &Access,
    spans: &[Span],
    read_at: i64,
    changes: &mut [Change],
    written: &mut usize,
) -> Result<(), Refusal> {
    let mut client = access.connect().await?;
    let mut outcome = cluster::skip_rewritten(&mut client, spans, read_at, changes).await;
    if outcome.is_ok() {
        outcome = cluster::write(&mut client, changes, written).await;
    }
    Ok(client.check("finish the undo", outcome).await?)
}

/// The cluster's id and revision.
async fn identify(access: &Access, options: &UndoOptions<'_>) -> Result<ResponseHeader, Refusal> {
    let mut client = access.connect().await?;
    let header = match options.filter.cover().first().filter(|prefix| !prefix.is_empty()) {
        Some(prefix) => cluster::header(&mut client, &Span::of(prefix)).await,
        // The user may lack the right to read all keys.
        None => cluster::any_header(&mut client).await,
    };
    Ok(client.check("read the keys", header).await?)
}

/// Waits until the archive has the changes that the cluster has made within `window`. Otherwise the
/// undo would omit the last seconds of a mistake.
async fn await_upload(
    listed: &mut Listed<'_>,
    header: &ResponseHeader,
    window: Window,
    patience: Duration,
) -> Result<(), Refusal> {
    let began = Instant::now();
    loop {
        let own = listed.catalogs.iter().filter(|one| one.cluster_id() == header.cluster_id);
        let end = own.filter_map(|one| Some(one.end()?.moment())).max_by_key(|end| end.time_ms);
        let is_open = |end: &Moment| window.until.is_none_or(|until| until.compare(*end).is_gt());
        let Some(end) = end.filter(|end| end.revision < header.revision && is_open(end)) else {
            return Ok(());
        };
        if began.elapsed() > patience {
            return Err(Refusal::needs_attention(format!(
                "the cluster is at revision {}, but its archive ends at {end}. Check --endpoints, \
                 and `raft-node doctor`. To take back only archived changes, add --until {}",
                header.revision, end.revision
            )));
        }
        sleep(POLL_INTERVAL).await;
        listed.refresh().await?;
    }
}

/// The plan, and a revision from before the first read of a key.
async fn plan(
    access: &Access,
    goals: &mut Goals<'_>,
    options: &UndoOptions<'_>,
) -> Result<(Plan, i64), Refusal> {
    let (mut client, known) = (access.connect().await?, goals.moment());
    // After a mistake, the selected keys are often gone, and cannot identify the cluster.
    let sample = cluster::sample(&mut client, known.revision).await;
    let sample = client.check("identify the cluster", sample).await?;
    let read = read_cluster(&mut client, goals, options).await;
    let (plan, read_at, foreign) = client.check("read the keys", read).await?;
    let is_foreign =
        |kv: &&KeyValue| contradicts(kv, goals.archived(&kv.key).as_ref(), known.revision);
    // Many clusters share a cluster id.
    let evidence = match foreign.or(sample.iter().find(is_foreign).map(|kv| word(&kv.key))) {
        Some(key) => Some(format!("its key {key} differs, although it is older")),
        None => (read_at < known.revision).then(|| format!("it is only at revision {read_at}")),
    };
    let address = client.address;
    if let Some(evidence) = evidence {
        let why = format!("the cluster at {address} never had {known}: {evidence}");
        if !options.allows_other_cluster {
            let remedy = "Check --endpoints, RAFT_ARCHIVE_URL and any --history. To copy the keys \
                          into this cluster anyway, add --other-cluster";
            return Err(Refusal::needs_attention(format!("{why}. {remedy}")));
        }
        remark(&format!("warning: {why}"));
    } else if sample.is_empty() {
        let why = "no older key of the whole store could be compared with the archive";
        remark(&format!("warning: {why}, so check that {address} is the right cluster"));
    }
    let place = options.filter.describe();
    print(&match goals.revisions {
        None => format!("To return {place} at {address} to {known}:"),
        Some((first, last)) if first == last => {
            format!("To take back revision {first} for {place} at {address}:")
        }
        Some((first, last)) => {
            format!("To take back revisions {first} to {last} for {place} at {address}:")
        }
    })?;
    Ok((plan, read_at))
}

/// The plan, the revision before the reads, and a key that contradicts the archive.
async fn read_cluster(
    client: &mut Client<'_>,
    goals: &mut Goals<'_>,
    options: &UndoOptions<'_>,
) -> Result<(Plan, i64, Option<String>), Status> {
    let (mut by_key, known) = (std::mem::take(&mut goals.by_key), goals.moment().revision);
    let read_at = cluster::header(client, &goals.spans[0]).await?.revision;
    if goals.revisions.is_some() {
        // The archive is some seconds behind the cluster.
        let mut rewrite =
            |key: &[u8]| _ = by_key.get_mut(key).map(|goal| goal.left = Left::Rewritten);
        cluster::written_keys(client, &goals.spans, (known, read_at), &mut rewrite).await?;
    }
    let mut slips = Slips::of(&options.filter);
    for key in by_key.keys() {
        slips.observe(key);
    }
    let mut planner = Planner::new(by_key, goals.revisions.is_none(), options.scope);
    let mut foreign = None;
    for span in &goals.spans {
        let mut add = |kv: &KeyValue| {
            if foreign.is_none() && contradicts(kv, goals.archived(&kv.key).as_ref(), known) {
                foreign = Some(word(&kv.key));
            }
            if options.filter.admits(&kv.key) {
                slips.observe(&kv.key);
                planner.add(kv);
            }
        };
        cluster::scan(client, span.clone(), &mut add).await?;
    }
    let mut plan = planner.finish();
    if goals.revisions.is_none() && plan.has_keys {
        slips.hints().iter().for_each(|hint| remark(&format!("warning: {hint}")));
    }
    cluster::skip_ended_leases(client, &mut plan.changes).await?;
    Ok((plan, read_at, foreign))
}

/// An undo without a write is a success only if it repeats a finished one, or if the keys exist and
/// are as the user wants them. Returns the reason.
async fn check_nothing_is_due(
    listed: &Listed<'_>,
    access: &Access,
    goals: Goals<'_>,
    plan: &Plan,
    UndoOptions { filter, scope, connection, .. }: &UndoOptions<'_>,
) -> Result<String, Refusal> {
    let has_conflict = plan.changes.iter().any(|change| change.skip == Some(Skip::ChangedSince));
    let skipped = plan.changes.iter().any(|change| change.skip.is_some());
    // A client may have returned a key too, so a skipped key may be all that the user misses.
    let done = if skipped { DONE_IN_PART } else { DONE }.to_owned();
    if plan.has_returned || (goals.ending == Ending::Undo && !has_conflict) {
        return Ok(done);
    }
    let (target, flags) = (goals.moment().revision, filter.flags());
    let Goals { spans, catalog, revisions, ending, state, .. } = goals;
    drop(state);
    let look = format!("`raft-node archive log{flags}` lists the changes");
    let fail = |why: &str, hint: &str| {
        Err(Refusal::needs_attention(format!("Nothing was restored: {why}.\n{hint}")))
    };
    if revisions.is_some() {
        let why = if skipped { "every key is skipped" } else { "these changes cancel each other" };
        return fail(why, &look);
    }
    // A finished undo that only deleted keys leaves no trace but its own change.
    let (mut last, window) = (None, Window { since: Some(Target::Revision(target)), until: None });
    let note = |change: &Archived<'_>, _| last = Some((change.at.revision, change.is_undo));
    let selection = listed.select(catalog, (window, filter), note).await?;
    let archived = selection.state.map_or(target, |state| state.end.revision);
    let (mut client, mut is_fresh) = (access.connect().await?, false);
    let fresh = async {
        let now = cluster::header(&mut client, &spans[0]).await?.revision;
        let mut note = |key: &[u8]| is_fresh |= filter.admits(key);
        cluster::written_keys(&client, &spans, (archived, now), &mut note).await
    };
    let fresh = fresh.await;
    client.check("read the latest changes", fresh).await?;
    let take_back = |what: &str, revision: i64| {
        let rest = listed.history_flag(catalog) + &connection.flags();
        format!("To take back {what}: raft-node archive undo{flags} --revision {revision}{rest}")
    };
    let hint = match last {
        Some((revision, true)) if revision > target => return Ok(done),
        _ if is_fresh && !skipped && !scope.keeps_new => return Ok(done),
        _ if ending == Ending::DeletionAtTarget => take_back("that deletion", target),
        Some((revision, _)) if !skipped => take_back("the last change of these keys", revision),
        _ if selection.hints.is_empty() => look,
        _ => selection.hints.join("\n"),
    };
    if skipped {
        fail("every key is skipped", &hint)
    } else if ending == Ending::DeletionAtTarget {
        fail(&format!("revision {target} is the state after a deletion"), &hint)
    } else if plan.has_keys {
        Ok(hint)
    } else {
        fail(&format!("no such key exists now, or at revision {target}"), &hint)
    }
}
