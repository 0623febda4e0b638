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
use crate::config::Config;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::proto::mvccpb::KeyValue;

use super::command::{Aim, Consent, UndoOptions};
use super::filter::TypoDetector;
use super::listed::Listed;
use super::text::{Refusal, grouped, keys, print, remark, report, word};

use cluster::Span;
use goals::{Ending, Goals, OTHER_HISTORIES};
use interruption::{Interruptions, continuation};
use plan::{Change, Left, Plan, Planner, Skip, contradicts};
use preview::{confirm, preview, skipped_lines};

/// The time allowed for an upload, in addition to the upload interval.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const DONE: &str = "The undo has been done already.";
const DONE_IN_PART: &str =
    "The skipped keys are NOT restored. The other keys have their earlier state already.";

pub(super) async fn undo(
    mut listed: Listed<'_>,
    config: &Config,
    options: &UndoOptions<'_>,
) -> Result<(), Refusal> {
    let access = options.connection.access(Some(config)).map_err(Refusal::wrong)?;
    if let Some((_, None)) = access.login {
        return Err(Refusal::wrong(NO_PASSWORD));
    }
    // Connect now, to report a wrong address or password before the replay. Each later step
    // reconnects, because nothing drives a connection during the replay or the confirmation prompt.
    let header = identify(&access, options).await?;
    if let Aim::Changes(window) = options.aim {
        let interval =
            config.archiving.as_ref().map_or(Duration::ZERO, |archiving| archiving.interval);
        await_upload(&mut listed, &header, window, 2 * interval + UPLOAD_TIMEOUT).await?;
    }
    let cluster_id = header.cluster_id;
    let history_count = listed.catalogs.len();
    listed
        .catalogs
        .retain(|catalog| options.history.is_some() || catalog.cluster_id() == cluster_id);
    if listed.catalogs.is_empty() {
        let why = format!("the archive has no history of the cluster {cluster_id:016x}");
        return Err(Refusal::needs_attention(format!("{why}. {OTHER_HISTORIES}")));
    }
    let has_other_histories = listed.catalogs.len() < history_count;
    let mut goals = goals::read(&listed, has_other_histories, options).await?;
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
        // Say "at least", because the last batch may have been written without an acknowledgement.
        let progress = format!("At least {} of {} were written", grouped(written), keys(due));
        return Err(Refusal(code, format!("{why}. {progress}. {continuation}")));
    }
    report(&format!("Returned {} to {state}. Skipped {}.", keys(written), keys(planned - written)));
    match changes.iter().filter(|change| change.skip.as_ref().is_some_and(Skip::is_failure)).count()
    {
        0 => Ok(()),
        failed => Err(Refusal::needs_attention(format!("{} could not be written", keys(failed)))),
    }
}

/// Writes the planned `changes`, and counts the acknowledged keys in `written`. `read_at` is the
/// revision at which the plan began to read `spans`.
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

/// Connects, and returns a response header with the cluster's id and revision.
async fn identify(access: &Access, options: &UndoOptions<'_>) -> Result<ResponseHeader, Refusal> {
    let mut client = access.connect().await?;
    let header = match options.filter.cover().first().filter(|prefix| !prefix.is_empty()) {
        Some(prefix) => cluster::header(&mut client, &Span::of(prefix)).await,
        // Without a prefix, read no key: the user may lack permission for the whole key space.
        None => cluster::any_header(&mut client).await,
    };
    Ok(client.check("read the keys", header).await?)
}

/// Waits until all of the cluster's changes within `window` are archived. Otherwise the undo would
/// miss the changes of the last few seconds.
async fn await_upload(
    listed: &mut Listed<'_>,
    header: &ResponseHeader,
    window: Window,
    timeout: Duration,
) -> Result<(), Refusal> {
    let began = Instant::now();
    loop {
        let histories =
            listed.catalogs.iter().filter(|catalog| catalog.cluster_id() == header.cluster_id);
        let end = histories
            .filter_map(|catalog| Some(catalog.end()?.moment()))
            .max_by_key(|end| end.time_ms);
        let is_open = |end: &Moment| window.until.is_none_or(|until| until.compare(*end).is_gt());
        let Some(end) = end.filter(|end| end.revision < header.revision && is_open(end)) else {
            return Ok(());
        };
        if began.elapsed() > timeout {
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

/// Plans the undo, and checks that the cluster matches the archive. Also returns the cluster's
/// revision from before the selected keys were read.
async fn plan(
    access: &Access,
    goals: &mut Goals<'_>,
    options: &UndoOptions<'_>,
) -> Result<(Plan, i64), Refusal> {
    let mut client = access.connect().await?;
    let known = goals.moment();
    // Check the cluster's identity with keys sampled from the whole store. The keys selected for
    // the undo are unsuitable, because they have often been deleted.
    let sample = cluster::sample(&mut client, known.revision).await;
    let sample = client.check("identify the cluster", sample).await?;
    let read = read_cluster(&mut client, goals, options).await;
    let (plan, read_at, foreign) = client.check("read the keys", read).await?;
    let is_foreign =
        |kv: &&KeyValue| contradicts(kv, goals.archived(&kv.key).as_ref(), known.revision);
    // Compare keys and revisions to detect whether the archive belongs to a different cluster.
    // Equal cluster ids prove nothing, because many clusters share an id.
    let evidence = match foreign.or(sample.iter().find(is_foreign).map(|kv| word(&kv.key))) {
        Some(key) => Some(format!(
            "the cluster's key {key} differs from the archive, although the key predates the \
             archived state"
        )),
        None => {
            (read_at < known.revision).then(|| format!("the cluster is only at revision {read_at}"))
        }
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
        let why =
            "could not identify the cluster: no key was available to compare with the archive";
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

/// Compares the cluster's keys with `goals`. Returns the plan, the revision before the reads, and
/// the first key that contradicts the archive, if any.
async fn read_cluster(
    client: &mut Client<'_>,
    goals: &mut Goals<'_>,
    options: &UndoOptions<'_>,
) -> Result<(Plan, i64, Option<String>), Status> {
    let mut by_key = std::mem::take(&mut goals.by_key);
    let known = goals.moment().revision;
    let read_at = cluster::header(client, &goals.spans[0]).await?.revision;
    if goals.revisions.is_some() {
        // Mark the keys that were written after the archive's end, which lags the cluster by some
        // seconds.
        let mut rewrite =
            |key: &[u8]| _ = by_key.get_mut(key).map(|goal| goal.left = Left::Rewritten);
        cluster::written_keys(client, &goals.spans, (known, read_at), &mut rewrite).await?;
    }
    let mut typos = TypoDetector::of(&options.filter);
    for key in by_key.keys() {
        typos.observe(key);
    }
    let mut planner = Planner::new(by_key, goals.revisions.is_none(), options.scope);
    let mut foreign = None;
    for span in &goals.spans {
        let mut add = |kv: &KeyValue| {
            if foreign.is_none() && contradicts(kv, goals.archived(&kv.key).as_ref(), known) {
                foreign = Some(word(&kv.key));
            }
            if options.filter.admits(&kv.key) {
                typos.observe(&kv.key);
                planner.add(kv);
            }
        };
        cluster::scan(client, span.clone(), &mut add).await?;
    }
    let mut plan = planner.finish();
    if goals.revisions.is_none() && plan.has_keys {
        typos.hints().iter().for_each(|hint| remark(&format!("warning: {hint}")));
    }
    cluster::skip_ended_leases(client, &mut plan.changes).await?;
    Ok((plan, read_at, foreign))
}

/// Decides the outcome of an undo that has nothing to write, and returns the explanation. It
/// succeeds only if the undo was done before, or if the keys exist and already have the wanted
/// state.
async fn check_nothing_is_due(
    listed: &Listed<'_>,
    access: &Access,
    goals: Goals<'_>,
    plan: &Plan,
    UndoOptions { filter, scope, connection, .. }: &UndoOptions<'_>,
) -> Result<String, Refusal> {
    let has_conflict = plan.changes.iter().any(|change| change.skip == Some(Skip::ChangedSince));
    let skipped = plan.changes.iter().any(|change| change.skip.is_some());
    // If keys were skipped, do not simply report the undo as done. A client may have restored the
    // other keys, and the skipped keys may be the only ones that the user wants back.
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
    // Search the archive for an earlier undo. An undo that only deleted keys cannot be detected
    // from the cluster's current keys.
    let mut last = None;
    let window = Window { since: Some(Target::Revision(target)), until: None };
    let note = |change: &Archived<'_>, _| last = Some((change.at.revision, change.is_undo));
    let selection = listed.select(catalog, (window, filter), note).await?;
    let archived = selection.state.map_or(target, |state| state.end.revision);
    let mut client = access.connect().await?;
    let mut has_unarchived_write = false;
    let fresh = async {
        let now = cluster::header(&mut client, &spans[0]).await?.revision;
        let mut note = |key: &[u8]| has_unarchived_write |= filter.admits(key);
        cluster::written_keys(&client, &spans, (archived, now), &mut note).await
    };
    let fresh = fresh.await;
    client.check("read the latest changes", fresh).await?;
    let take_back = |what: &str, revision: i64| {
        let rest = listed.history_flag(catalog) + &connection.flags();
        format!("To take back {what}: raft-node archive undo{flags} --revision {revision}{rest}")
    };
    let hint = match last {
        // The undo is already done if the last archived change of these keys was made by an undo,
        // after the target revision.
        Some((revision, true)) if revision > target => return Ok(done),
        // The undo is already done if a write that is not archived yet has restored the target
        // state.
        _ if has_unarchived_write && !skipped && !scope.keeps_new => return Ok(done),
        // Suggest undoing the deletion at the target revision: the user probably meant the state
        // before it.
        _ if ending == Ending::DeletionAtTarget => take_back("that deletion", target),
        // Suggest undoing the last change of these keys: the user may have meant the state before
        // it.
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
