// The cluster as this member sees it, from the events of `/cluster` (see `admin/cluster.rs`). If
// the member stops answering, the console moves to another one.

import { redraw } from "./dom.js";
import { duration } from "./format.js";

/** @typedef {{calls: number, p50_us: number, p99_us: number}} Calls */
/**
 * @typedef {object} Sample
 * @property {number} at_ms
 * @property {Calls} reads
 * @property {Calls} writes
 * @property {Calls} syncs
 * @property {number} failed_calls
 * @property {number} connections
 * @property {number} watches
 * @property {number} leases
 */
/**
 * @typedef {object} Report
 * @property {string} version
 * @property {string} role
 * @property {number} term
 * @property {number} commit_index
 * @property {number} applied_index
 * @property {number} uptime_ms
 * @property {number} log_bytes
 * @property {{last_index: number, term_starts: [index: number, term: number][]} | null} [log]
 * @property {Record<string, number | undefined>} match_indexes
 * @property {string} revision
 * @property {number} data_bytes
 * @property {number} quota_bytes
 * @property {boolean} alive
 * @property {boolean} ready
 * @property {boolean} leader_confirmed
 * @property {boolean} shutting_down
 * @property {number} leader_priority
 * @property {{at_ms: number, term: number, text: string}[]} events
 * @property {{restorable_from_ms: number | null, restorable_to_ms: number | null} | null} archive
 */
/**
 * @typedef {object} Member
 * @property {string} id
 * @property {string} name
 * @property {string[]} client_addrs
 * @property {boolean} learner
 * @property {boolean} [replica]
 * @property {{revisions: number, seconds: number | null} | null} [lag] of a replica
 * @property {number | null} silent_ms
 * @property {string | null} silent_why
 * @property {boolean} [awaits_rebuild]
 * @property {boolean} stopped whether the member announced its shutdown
 * @property {{from_ms: number, to_ms: number, stopped: boolean}[]} outages past outages
 * @property {Report | null} report
 * @property {Sample[]} samples
 */
/**
 * @typedef {object} Cluster
 * @property {string} by
 * @property {number} now_ms
 * @property {string | null} leader the id of the leader that this member follows
 * @property {string} compact_revision
 * @property {string[]} alarms
 * @property {import("../advice.js").Advice[]} advice
 * @property {Member[]} members
 */

export const SAMPLE_MS = 5000;
export const SAMPLES_MAX = 180;
const PROBE_MS = 1000;
const SILENCE_MS = 2000;

/**
 * After a redraw, events trigger no redraw for this multiple of its duration, so that they do not
 * queue up.
 */
const REST_FACTOR = 4;
let restsUntil = 0;

export const feed = {
  /** @type {Cluster | null} */
  cluster: null,
  /** The member that served the page does not answer. */
  isLost: false,
  /** @type {Member | null} Another member that responds, while `isLost` is set. */
  fallback: null,
};

/**
 * Parses JSON of the member. Revisions stay strings: they can exceed what a Number holds.
 * @param {string} json
 */
const parse = (json) =>
  JSON.parse(json.replace(/"((?:compact_)?revision)":(-?\d+)/g, '"$1":"$2"'));

/** @param {Member} member */
export const nameOf = (member) => member.name || `member ${member.id}`;

/** @param {Member} member */
export const isReachable = (member) => member.silent_ms === null;

/** @param {Cluster} cluster */
export const ownOf = (cluster) => cluster.members.find(({ id }) => id === cluster.by);

/** The revision of this member's store. Keys change only when this revision changes. */
export const revision = () => (feed.cluster && ownOf(feed.cluster)?.report?.revision) ?? "0";

/**
 * @param {Cluster} cluster
 * @returns {Member | undefined}
 */
export const leaderOf = (cluster) => cluster.members
  .filter((member) => isReachable(member) && member.report?.leader_confirmed)
  .sort((one, other) => (other.report?.term ?? 0) - (one.report?.term ?? 0))[0];

/** Whether this member follows a leader, or leads. Other members may differ. */
export const hasLeader = () => Boolean(feed.cluster?.leader);

/** The oldest revision that can be read, or -1 if none was compacted. */
export const compacted = () => BigInt(feed.cluster?.compact_revision ?? -1);

/** @param {Cluster} cluster */
export function ownName(cluster) {
  const own = ownOf(cluster);
  return own ? nameOf(own) : "this member";
}

/**
 * @param {Member} member
 * @param {boolean} leads
 * @returns {[words: string, tone: string]}
 */
export function stateOf(member, leads) {
  const { report, silent_ms: silentMs, stopped, learner } = member;
  if (member.awaits_rebuild) return ["waits for a rebuild", "warn"];
  if (stopped) return [`stopped ${duration(silentMs ?? 0)} ago`, "warn"];
  if (silentMs !== null) return [`unreachable for ${duration(silentMs)}`, "bad"];
  if (!report) return ["connecting", "warn"];
  if (!report.alive) return ["stalled", "bad"];
  if (report.shutting_down) return ["stopping", "warn"];
  if (member.replica) return report.ready ? ["replica", "calm"] : ["replica, not ready", "warn"];
  if (learner) return ["learner", "calm"];
  if (report.role === "candidate") return ["candidate", "warn"];
  if (!report.ready) return ["not ready", "warn"];
  return [report.role, leads ? "good" : "calm"];
}

/** @param {number} voters */
export const majority = (voters) => Math.floor(voters / 2) + 1;

/**
 * The URL of a member's console, if it has an address for clients.
 * @param {Member} member
 */
export function urlOf({ client_addrs: [address = ""] }) {
  return /^[\w.:[\]-]+$/.test(address) ? `${location.protocol}//${address}/` : null;
}

/**
 * Stores a cluster event, and appends its new samples to the known ones. If a member's clock was
 * set back, the new samples replace the overlapping old ones.
 * @param {Cluster} cluster
 */
function accept(cluster) {
  for (const member of cluster.members) {
    const start = member.samples[0]?.at_ms ?? Infinity;
    const known = feed.cluster?.members.find(({ id }) => id === member.id)?.samples ?? [];
    const kept = known.filter((sample) => sample.at_ms < start);
    member.samples = [...kept, ...member.samples].slice(-SAMPLES_MAX);
  }
  Object.assign(feed, { cluster, isLost: false, fallback: null });
  if (performance.now() < restsUntil) return;
  const began = performance.now();
  redraw();
  queueMicrotask(() => {
    const now = performance.now();
    restsUntil = now + Math.min(REST_FACTOR * (now - began), SILENCE_MS);
  });
}

/**
 * Whether a server responds at `url`. The status is ignored: a cross-origin response is opaque.
 * @param {string | null} url
 */
const answers = async (url) => url !== null && fetch(`${url}livez`, {
  mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(PROBE_MS),
}).then(() => true, () => false);

/** @param {() => boolean} mayLeave */
async function failOver(mayLeave) {
  feed.isLost = true;
  redraw();
  if (await answers("")) return;
  const others = feed.cluster?.members.filter(({ id }) => id !== feed.cluster?.by) ?? [];
  const fallback = await Promise.any(others.map(async (member) =>
    (await answers(urlOf(member)) ? member : Promise.reject(new Error("no answer")))))
    .catch(() => null);
  feed.fallback = fallback;
  if (fallback && mayLeave()) location.replace(urlOf(fallback) + location.hash);
  redraw();
}

/** Resolves when the stream breaks or stalls, or the tab is hidden. */
function listen() {
  const events = new EventSource("cluster");
  let timer = 0;
  return new Promise((end) => {
    timer = setTimeout(end, 3 * SILENCE_MS);
    events.onerror = end;
    events.onmessage = ({ data }) => {
      clearTimeout(timer);
      timer = setTimeout(end, document.hidden ? 0 : SILENCE_MS);
      accept(parse(data));
    };
  }).finally(() => {
    clearTimeout(timer);
    events.close();
  });
}

/**
 * Keeps `feed` up to date. A hidden tab closes its connection, because a browser allows only six
 * connections per host.
 * @param {() => boolean} mayLeave whether nothing is lost by loading another member's console
 */
export async function follow(mayLeave) {
  for (;;) {
    await listen();
    if (document.hidden) {
      await new Promise((shown) => {
        document.addEventListener("visibilitychange", shown, { once: true });
      });
    } else {
      await failOver(mayLeave);
      await new Promise((done) => { setTimeout(done, PROBE_MS / 2); });
    }
  }
}
