// Reconstructs elections, and each member's roles over time, from the members' recorded events.
//
// Every member that observes an election records it, so one member's report is enough to show it.
// Events are sentences that `node::status` writes. Their wording is the same in all releases.

import { nameOf } from "../lib/feed.js";
import { grouped, listed, millis } from "../lib/format.js";

/** @import { Cluster, Member } from "../lib/feed.js" */
/**
 * @typedef {object} Step
 * @property {string} kind a name in `SENTENCES`, or "other"
 * @property {string} member
 * @property {number} at
 * @property {number} term
 * @property {string} text
 * @property {string} [leader] the leader that the member follows or has lost
 * @property {number} [ms] the time without a leader, or without writes
 * @property {string} [why]
 * @property {Step} [before] the member's previous step, other than a campaign
 * @property {Step[]} campaigns the member's campaigns since `before`
 */
/**
 * @typedef {object} Election
 * @property {number} term
 * @property {string} leader
 * @property {string} [former] the previous leader
 * @property {number} at
 * @property {{from: number, to: number}} [gap] the time without writes
 * @property {"transfer" | "quorum" | "connection" | "timeout" | "unknown"} cause
 * @property {Step[]} steps
 */
/**
 * @typedef {"leader" | "follower" | "candidate" | "leaderless" | "unreachable" | "stopped"} Role
 */
/** @typedef {{role: Role, from: number, to: number}} Period */

const SENTENCES = Object.entries({
  starts: /^starts$/,
  campaigns: /^campaigns$/,
  leads: /^leads(?: after (?<ms>\d+) ms without a leader)?: (?<why>.*)$/,
  follows: /^follows member (?<leader>\d+)(?: after (?<ms>\d+) ms without a leader)?$/,
  lost: /^lost its leader, member (?<leader>\d+): (?<why>.*)$/,
  commits: /^commits; nothing could be written for (?<ms>\d+) ms$/,
});

/** The causes of an election, by precedence. The first one that any member reports is shown. */
const CAUSES = /** @type {const} */ ([
  ["transfer", "leadership transfer"],
  ["quorum", "quorum lost"],
  ["connection", "connection to the leader lost"],
  ["timeout", "election timeout"],
]);

/** A member that learns of a leader later than this took no part in its election. */
const OBSERVER_MS = 1000;

/** @param {Member} member */
function stepsOf(member) {
  /** @type {Step[]} */
  const steps = [];
  for (const { at_ms: at, term, text } of member.report?.events ?? []) {
    const [kind, pattern] = SENTENCES.find(([, form]) => form.test(text)) ?? ["other", /^/];
    const { leader, ms, why } = pattern.exec(text)?.groups ?? {};
    const last = steps.findLastIndex((step) => step.kind !== "campaigns");
    steps.push({
      kind, member: member.id, at, term, text, leader, why, ms: ms ? Number(ms) : undefined,
      before: steps[last], campaigns: steps.slice(last + 1),
    });
  }
  return steps;
}

/**
 * @param {Step[]} steps the steps of all members, in chronological order
 * @param {Step} first the first step that names the leader of its term
 * @returns {Election}
 */
function electionOf(steps, first) {
  const { term } = first;
  const ofTerm = steps.filter((step) => step.term === term);
  const won = ofTerm.find((step) => step.kind === "leads") ?? first;
  const observers = ofTerm.filter((step) =>
    ["leads", "follows"].includes(step.kind) && step.at <= won.at + OBSERVER_MS);
  const losses = observers.flatMap(({ before }) => (before?.kind === "lost" ? [before] : []));
  const commit = ofTerm.find((step) => step.kind === "commits");
  // Prefer the write gap that the leader measured. Otherwise use the shortest wait of an observer.
  // Ignore a lone follower, which may have been partitioned and waited longer than the cluster.
  const isObserved = won.kind === "leads" || observers.length > 1;
  const measure = commit ?? (isObserved ? observers : [])
    .filter((step) => step.before?.kind === "lost")
    .sort((one, other) => (one.ms ?? 0) - (other.ms ?? 0))[0];
  const gap = measure && { from: measure.at - (measure.ms ?? 0), to: measure.at };
  const [cause] = CAUSES.find(([, words]) => losses.some(({ why }) => why?.startsWith(words)))
    ?? ["unknown"];
  const campaigns = observers.flatMap((step) => step.campaigns);
  const parts = new Set([...losses, ...campaigns, ...observers, commit]);
  return {
    term,
    leader: won.leader ?? won.member,
    former: losses[0]?.leader,
    at: won.at,
    gap,
    cause,
    steps: steps.filter((step) => parts.has(step)),
  };
}

/**
 * The periods in which the local member could not reach `member`. They are corrected with the steps
 * of `member`, because the local member notices a recovery late, and may itself have been frozen.
 * @param {Member} member
 * @param {Step[]} own the steps of `member`
 * @param {number} now
 */
function outagesOf({ outages, silent_ms: silentMs, stopped }, own, now) {
  /** @type {(isStop: boolean) => Role} */
  const roleOf = (isStop) => (isStop ? "stopped" : "unreachable");
  const ended = outages.map(({ from_ms: from, to_ms: to, stopped: isStop }) => {
    const during = own.filter(({ at, kind }) =>
      at > from && at < to && !["lost", "campaigns"].includes(kind));
    const back = during.find(({ kind }) => kind === "starts") ?? during[0];
    return { from, to: back?.at ?? to, role: roleOf(isStop) };
  });
  if (silentMs === null) return ended;
  const since = Math.max(now - silentMs, own.at(-1)?.at ?? 0);
  return [...ended, { from: since, to: now, role: roleOf(stopped) }];
}

/**
 * @param {Member} member
 * @param {Step[]} own the steps of `member`
 * @param {Election[]} elections
 * @param {number} now
 * @returns {Period[]}
 */
function periodsOf(member, own, elections, now) {
  /** @type {{at: number, role: Role}[]} */
  const changes = [];
  for (const { kind, at, leader } of own) {
    if (kind === "leads" || leader === member.id && kind === "follows") {
      changes.push({ at, role: "leader" });
    } else if (kind === "follows") changes.push({ at, role: "follower" });
    else if (kind === "campaigns") changes.push({ at, role: "candidate" });
    else if (kind === "lost" || kind === "starts") changes.push({ at, role: "leaderless" });
  }
  // Infer from the other members' records the role changes that this member has no record of.
  for (const { leader, former, at, gap, cause, steps } of elections) {
    const kinds = steps.filter((step) => step.member === member.id).map(({ kind }) => kind);
    if (leader === member.id && kinds.length === 0) changes.push({ at, role: "leader" });
    if (former === member.id && gap && !kinds.includes("lost")) {
      changes.push({ at: gap.from, role: cause === "transfer" ? "follower" : "unreachable" });
    }
  }
  changes.sort((one, other) => one.at - other.at);
  let periods = changes.map(({ at, role }, index) => {
    // Leadership ends at the next election that another member wins, even if a restart has erased
    // the record of that end. The role up to the member's next record is then unknown.
    const deposal = elections.find((one) => one.at > at && one.leader !== member.id);
    const latest = role === "leader" && deposal ? deposal.at : Infinity;
    return { role, from: at, to: Math.min(changes[index + 1]?.at ?? now, latest) };
  });
  for (const { from, to, role } of outagesOf(member, own, now)) {
    periods = [
      ...periods.map((period) => ({ ...period, to: Math.min(period.to, from) })),
      { role, from, to },
      ...periods.map((period) => ({ ...period, from: Math.max(period.from, to) })),
    ].filter((period) => period.from < period.to);
  }
  return periods.reduce((joined, period) => {
    const last = joined.at(-1);
    if (last?.role === period.role && last.to === period.from) last.to = period.to;
    else joined.push(period);
    return joined;
  }, /** @type {Period[]} */ ([]));
}

/** @typedef {ReturnType<typeof historyOf>} History */

/** @param {Cluster} cluster */
export function historyOf({ members, now_ms: now }) {
  const own = members.map(stepsOf);
  const steps = own.flat().sort((one, other) => one.at - other.at);
  /** @type {Map<number, Step>} */
  const firsts = new Map();
  for (const step of steps) {
    if (["leads", "follows"].includes(step.kind) && !firsts.has(step.term)) {
      firsts.set(step.term, step);
    }
  }
  const elections = [...firsts.values()].map((first) => electionOf(steps, first));
  const lanes = members.map((member, at) =>
    ({ name: nameOf(member), periods: periodsOf(member, own[at], elections, now) }));
  const led = lanes.flatMap(({ periods }) => periods.filter(({ role }) => role === "leader"));
  const start = steps[0]?.at ?? now;
  return {
    elections,
    lanes,
    start,
    /** The last time at which a member is known to have led. */
    ledUntil: Math.max(start, ...led.map(({ to }) => to)),
    name: (/** @type {string | undefined} */ id) => {
      const member = members.find((one) => one.id === id);
      return member ? nameOf(member) : `member ${id}`;
    },
  };
}

/**
 * An election in one sentence.
 * @param {Election} election
 * @param {History["name"]} name
 */
export function summary({ leader, former, cause, term }, name) {
  const [heir, old] = [name(leader), name(former)];
  if (former === undefined) return `${heir} ${term === 1 ? "is the first leader" : "was elected"}`;
  const won = leader === former ? `${heir} was elected again` : `${heir} took over`;
  return {
    transfer: `${old} transferred leadership to ${heir}`,
    quorum: `${won} after ${leader === former ? "it" : old} lost its quorum`,
    connection: `${won} after the connection to ${leader === former ? "it" : old} broke`,
    timeout: `${won} after ${leader === former ? "it" : old} fell silent`,
    unknown: leader === former ? won : `${won} from ${old}`,
  }[cause];
}

/**
 * Describes a member's step in words, with member ids replaced by names.
 * @param {Step} step
 * @param {History["name"]} name
 */
export function wording({ kind, member, term, leader, why = "", ms = 0, text }, name) {
  const ids = /[\d,]+$/.exec(why)?.[0] ?? "";
  const names = listed(ids.split(",").map(name));
  const old = name(leader);
  const losses = {
    "leadership transfer": `accepts the offer of ${old}`,
    "higher term": `${leader === member ? "steps down, because it " : ""}learns of term `
      + `${grouped(term)} from ${names}`,
    "connection to the leader lost": `loses its connection to ${old}`,
    "election timeout": `hears nothing from ${old} for an election timeout`,
  };
  const loss = Object.entries(losses).find(([cause]) => why.startsWith(cause))?.[1]
    ?? `${leader === member ? "steps down" : `loses its leader ${old}`}: `
      + why.replace(/[\d,]+$/, names);
  const words = {
    campaigns: `becomes a candidate: it raises the term from ${grouped(term - 1)} to `
      + `${grouped(term)}, and asks for votes`,
    leads: ids ? `wins term ${grouped(term)} with the votes of ${names}` : "leads",
    follows: `follows ${old}`,
    lost: loss,
    commits: `commits its first entry: writes resume after ${millis(ms)}`,
  }[kind];
  return `${name(member)} ${words ?? text}`;
}
