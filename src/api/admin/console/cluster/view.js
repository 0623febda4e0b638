// The view of the cluster: its members, their logs, who led when, and the load.

import { h, redraw } from "../lib/dom.js";
import {
  SAMPLES_MAX, SAMPLE_MS, hasLeader, isReachable, leaderOf, nameOf, ownName, ownOf, stateOf, urlOf,
} from "../lib/feed.js";
import { clock, counted, duration, grouped, millis, size } from "../lib/format.js";
import { choice, facts, folding } from "../lib/widgets.js";
import { historyOf, summary, wording } from "./history.js";
import { lanes, legend } from "./lanes.js";
import { logs } from "./logs.js";
import { plots } from "./plots.js";

/** @import { Cluster, Member } from "../lib/feed.js" */
/** @import { Election, History } from "./history.js" */

/** The maximum time span of each choice. The span is shorter if less history is known. */
const SPANS = { "1 min": 60000, "15 min": SAMPLES_MAX * SAMPLE_MS, All: Infinity };
const SPAN_MIN_MS = 10000;
const ELECTIONS_SHOWN = 5;
/** A leadership transfer that takes longer is shown as an outage. */
const HARMLESS_MS = 1000;

/** @type {keyof SPANS} */
let spanName = "15 min";
let showsAll = false;

/** @type {Map<number, boolean>} By term, whether the user has unfolded or folded an election. */
const unfolded = new Map();

/**
 * Describes the gap in writes during an election. After a failure, the gap is an upper bound: it
 * counts from the last heartbeat, and the leader may have failed later.
 * @param {Election} election
 */
const pauseOf = ({ gap, cause }) => (gap
  ? `no writes for ${cause === "transfer" ? "" : "up to "}${millis(gap.to - gap.from)}` : "");

/** @param {Election} election */
const isHarmless = ({ gap, cause }) =>
  cause === "transfer" && gap !== undefined && gap.to - gap.from < HARMLESS_MS;

/**
 * Describes a replica's lag. Times below a second are not detailed, because a replica measures its
 * lag only four times a second.
 * @param {Member} replica
 */
function replicaLag({ lag }) {
  if (!lag) return "–";
  const revisions = counted(lag.revisions, "revision");
  if (lag.seconds === null) return `${revisions} or more, age unknown`;
  if (lag.seconds >= 1) return `${revisions} or more, ${duration(lag.seconds * 1000)}`;
  return lag.revisions > 0 ? `${revisions}, under 1 s` : "under 1 s";
}

/**
 * @param {Cluster} cluster
 * @param {Member} member
 */
function card(cluster, member) {
  const { id, report, samples } = member;
  const leader = leaderOf(cluster);
  const [state, tone] = stateOf(member, leader === member);
  const url = id !== cluster.by && !member.stopped && urlOf(member);
  const matched = leader?.report?.match_indexes[id];
  const lag = matched === undefined ? null : (leader?.report?.commit_index ?? 0) - matched;
  const load = samples.at(-1);
  const sync = samples.findLast(({ syncs }) => syncs.calls > 0)?.syncs;
  return h("article.card.member", { key: id, class: isReachable(member) ? tone : `${tone} away` },
    h("header", {},
      h("h3", {}, url ? h("a", { href: url }, nameOf(member)) : nameOf(member)),
      id === cluster.by && h("span.faint.small", {}, "this member"),
      h("span.state", { class: tone }, state)),
    facts([
      ["Revision", report ? grouped(BigInt(report.revision)) : "–"],
      ["Lag", member.replica ? replicaLag(member) : leader === member ? "none"
        : lag === null ? "–" : lag > 0 ? counted(lag, "entry", "entries") : "none"],
      ["Data", report ? size(report.data_bytes) : "–"],
      ["Disk sync", sync ? millis(sync.p99_us / 1000) : "–"],
    ]),
    h("details", {},
      h("summary", {}, isReachable(member) ? "More"
        : `Values as of the last contact${member.stopped ? "" : ", and the error"}`),
      !member.stopped && member.silent_why && h("p.mono.small", {}, member.silent_why),
      facts([
        ["Address", member.client_addrs.join(", ") || "–"],
        ["Id", BigInt(id).toString(16)],
        ...report ? /** @type {[string, string][]} */ ([
          ["Term", grouped(report.term)],
          ["Applied", grouped(report.applied_index)],
          ["Log", size(report.log_bytes)],
          ["Quota", report.quota_bytes > 0 ? `${size(report.quota_bytes)}, `
            + `${Math.round(100 * report.data_bytes / report.quota_bytes)}% used` : "–"],
          ["Running for", report.uptime_ms > 0 ? duration(report.uptime_ms) : "–"],
          ["Version", report.version],
        ]) : [],
        !!report && !member.learner && ["Leader priority", grouped(report.leader_priority)],
        !!load && ["Connections", grouped(load.connections)],
        !!load && ["Watchers", grouped(load.watches)],
        !!load && ["Leases", grouped(load.leases)],
      ])));
}

/**
 * The lanes around one election, and each member's steps.
 * @param {Election} election
 * @param {History} history
 * @param {number} width
 */
function closeUp(election, history, width) {
  const { gap, steps, at, former, cause } = election;
  const from = gap?.from ?? steps[0]?.at ?? at;
  const to = Math.max(gap?.to ?? at, steps.at(-1)?.at ?? at);
  const margin = Math.max((to - from) / 4, 4);
  const marks = gap ? [{ ...gap, label: pauseOf(election), isHarmless: isHarmless(election) }] : [];
  // No step is shown before the origin. Times are rounded, and come from different clocks.
  const line = (/** @type {number} */ time, /** @type {string} */ text) => h("li", {},
    h("span.faint", {}, `${grouped(Math.max(time - from, 0))} ms`), h("span", {}, text));
  return h("div.close-up", {},
    lanes(history.lanes, marks, { from: from - margin, to: to + margin }, width, from),
    h("ol.steps", {},
      gap && line(from, cause === "transfer" ? `${history.name(former)} offers its leadership`
        : `last contact with ${history.name(former)} as the leader`),
      steps.map((step) => line(step.at, wording(step, history.name)))));
}

/**
 * @param {Election} election
 * @param {History} history
 * @param {number} width
 */
function electionRow(election, history, width) {
  const { term, at, gap } = election;
  const props = folding(unfolded, term, election === history.elections.at(-1));
  return h("details.election", { key: term, ...props },
    h("summary", {},
      h("time.faint", { datetime: new Date(at).toISOString() }, clock(at)),
      h("span.what", {}, summary(election, history.name)),
      gap && h("span.pause", { class: isHarmless(election) && "calm" }, pauseOf(election)),
      h("span.faint.term", {}, `term ${grouped(term)}`)),
    props.open && closeUp(election, history, width));
}

/**
 * Shows the archive's restorable range. Prefers the report of the leader, which does the uploads.
 * @param {Cluster} cluster
 */
function archiveLine(cluster) {
  const archive = (leaderOf(cluster) ?? ownOf(cluster))?.report?.archive;
  if (!archive) return null;
  const { restorable_from_ms: from, restorable_to_ms: to } = archive;
  return h("p.faint", { id: "archive" }, h("b", {}, "Archive: "), from === null || to === null
    ? "nothing is known to be restorable yet"
    : `restorable from ${clock(from)} to ${duration(cluster.now_ms - to)} ago`);
}

/** @param {Cluster} cluster */
export function clusterView(cluster) {
  const history = historyOf(cluster);
  const now = cluster.now_ms;
  const spanOf = (/** @type {number} */ longest) =>
    ({ from: now - Math.max(Math.min(now - history.start, longest), SPAN_MIN_MS), to: now });
  const gaps = history.elections.flatMap((election) => {
    const { gap } = election;
    return gap ? { ...gap, label: millis(gap.to - gap.from), isHarmless: isHarmless(election) }
      : [];
  });
  if (!leaderOf(cluster) && !hasLeader()) {
    const label = `${ownName(cluster)}: no leader for ${duration(now - history.ledUntil)}`;
    gaps.push({ from: history.ledUntil, to: now, label, isHarmless: false });
  }
  const width = document.querySelector("#timeline .lanes")?.clientWidth || innerWidth - 80;
  const elections = [...history.elections].reverse();
  const hidden = showsAll ? 0 : Math.max(elections.length - ELECTIONS_SHOWN, 0);
  const names = /** @type {(keyof SPANS)[]} */ (Object.keys(SPANS));
  return h("div.stack", {},
    h("h1.unseen", {}, "Cluster"),
    h("section.cards", { "aria-label": "Members" },
      cluster.members.map((member) => card(cluster, member))),
    archiveLine(cluster),
    logs(cluster, history.elections, width),
    h("section.card", { id: "timeline" },
      h("header", {}, h("h2", {}, "Leadership"), legend(),
        choice("Time span", names, spanName, (name) => { spanName = name; redraw(); })),
      lanes(history.lanes, gaps, spanOf(SPANS[spanName]), width),
      h("div.elections", {}, elections.slice(0, elections.length - hidden)
        .map((election) => electionRow(election, history, width))),
      hidden > 0 && h("button.quiet", { onclick: () => { showsAll = true; redraw(); } },
        `Show ${counted(hidden, "earlier election")}`)),
    plots(cluster, gaps, spanOf(Math.min(SPANS[spanName], SPANS["15 min"]))));
}
