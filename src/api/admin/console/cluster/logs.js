// The replicated log: one row for each member, with its last entries coloured by term.

import { h } from "../lib/dom.js";
import { isReachable, nameOf } from "../lib/feed.js";
import { grouped } from "../lib/format.js";

/** @import { Cluster, Member, Report } from "../lib/feed.js" */
/** @import { Election } from "./history.js" */
/** @typedef {number | null} Column an index, or null where indexes are left out */
/**
 * @typedef {Pick<Report, "log" | "commit_index"> & {isInferred?: boolean}} Log What is known of a
 *   member's log. An inferred log is a part of another member's, and has that one's commit index.
 */

/** Sizes in pixels. They must match the style sheet's sizes for the names beside the rows. */
const [TOP, ROW, BOX, NAMES, DIGIT] = [30, 34, 26, 76, 7];
const [COLUMN_MIN, COLUMN_MAX] = [24, 52];
const [COLUMNS_MIN, COLUMNS_MAX] = [10, 20];
/** The style sheet has this many colours for terms. */
const COLOURS = 5;

/**
 * The last index of a log. A report whose conditions cannot be read has only the commit index.
 * @param {Log} known
 */
const endOf = ({ log, commit_index: commit }) => log?.last_index ?? commit;

/**
 * The most that is known of a member's log. The last report of a silent member may be seconds older
 * than its end, so the other logs add to it: a leader has held each entry that it created, and a
 * follower each entry that it confirmed. Two logs with the same entry are equal up to it (§5.3).
 * @param {Member} member
 * @param {Report[]} reports the reports of all members
 * @param {Pick<Election, "leader" | "term">[]} elections
 * @returns {Log | null}
 */
export function logOf(member, reports, elections) {
  if (isReachable(member)) return member.report;
  const led = elections.filter(({ leader }) => leader === member.id).map(({ term }) => term);
  const inferred = reports.flatMap(({ log, commit_index: commit, match_indexes: confirmed }) => {
    if (!log) return [];
    const starts = log.term_starts;
    const created = starts.map(([, term], at) =>
      (led.includes(term) ? (starts[at + 1]?.[0] ?? log.last_index + 1) - 1 : 0));
    const end = Math.min(Math.max(confirmed[member.id] ?? 0, ...created), log.last_index);
    const part = { last_index: end, term_starts: starts.filter(([first]) => first <= end) };
    return end > 0 ? [{ log: part, commit_index: Math.min(commit, end), isInferred: true }] : [];
  });
  const lastTerm = (/** @type {Log} */ { log }) => log?.term_starts.at(-1)?.[1] ?? 0;
  // The newest log has the highest last term, and then the most entries. The report wins a tie.
  return [...member.report ? [member.report] : [], ...inferred]
    .sort((one, other) => lastTerm(other) - lastTerm(one) || endOf(other) - endOf(one))[0] ?? null;
}

/**
 * The indexes to show: equally many at the end of each log, and as many as fit into `room`.
 * @param {number[]} ends the last index of each log
 * @param {number} room
 * @returns {Column[]}
 */
export function columnsOf(ends, room) {
  for (let count = room; ; count -= 1) {
    const tails = ends.flatMap((end) =>
      Array.from({ length: Math.min(count, end) }, (_, back) => end - back));
    const columns = [...new Set(tails)].sort((one, other) => one - other)
      .flatMap((index, at, all) => (at > 0 && all[at - 1] < index - 1 ? [null, index] : [index]));
    if (columns.length <= room || count === 1) return columns;
  }
}

/**
 * The term of a member's entry. If the member no longer knows the term of a committed entry,
 * another member may know it, because committed entries are the same in all logs.
 * @param {number} index
 * @param {Log} own
 * @param {Log[]} all
 */
function termAt(index, own, all) {
  const known = (/** @type {Log} */ { log }) =>
    log?.term_starts.findLast(([first]) => first <= index)?.[1];
  const isCommitted = (/** @type {Log} */ other) => index <= other.commit_index;
  return known(own)
    ?? (isCommitted(own) ? all.filter(isCommitted).map(known).find(Boolean) : undefined);
}

/**
 * A member's log in words.
 * @param {Member} member
 * @param {Log | null} log
 */
function description(member, log) {
  if (!log) return `${nameOf(member)}: unknown`;
  if (!isReachable(member)) return `${nameOf(member)}: last seen with entries up to ${endOf(log)}`;
  return `${nameOf(member)}: entries up to ${endOf(log)}, committed up to ${log.commit_index}`;
}

/**
 * @param {Member} member
 * @param {{own: Log | null, all: Log[]}} known the member's log, and those of all members
 * @param {Column[]} columns
 * @param {{y: number, step: number}} box the row's top, and the width of a column
 */
function row(member, { own, all }, columns, { y, step }) {
  if (!own) return h("text.tick.start", { y: y + 17.5 }, "no report yet");
  const entries = columns.map((index, at) => {
    const [x, middle] = [at * step, (at + 0.5) * step - 2];
    if ((index ?? (columns[at - 1] ?? 0) + 1) > endOf(own)) return null;
    if (index === null) return h("text.tick", { x: middle, y: y + 15 }, "…");
    const [term, isCommitted] = [termAt(index, own, all), index <= own.commit_index];
    const colour = term === undefined ? "" : `colour${term % COLOURS}`;
    const label = String(term ?? "");
    const origin = term ? `term ${grouped(term)}` : "in a snapshot";
    return h("g.entry", { class: `${colour} ${isCommitted ? "" : "uncommitted"}` },
      h("title", {}, `entry ${grouped(index)}, ${origin}, ${isCommitted ? "" : "not "}committed`),
      h("rect", { x, y, width: step - 4, height: BOX, rx: 4 }),
      label.length * DIGIT < step && h("text", { x: middle, y: y + 17.5 }, label));
  });
  const committed = own.isInferred ? -1 : columns.indexOf(own.commit_index);
  const x = (committed + 1) * step - 2;
  return h("g.log", { class: !isReachable(member) && "away" }, h("g", {}, entries),
    committed >= 0 && h("line.commit", { x1: x, x2: x, y1: y - 3, y2: y + BOX + 3 }));
}

/**
 * The indexes above the columns. Labels are placed from the right, and left out where they would
 * overlap.
 * @param {Column[]} columns
 * @param {number} step
 */
function indexLabels(columns, step) {
  let free = Infinity;
  return columns.map((index, at) => ({ index, x: (at + 0.5) * step - 2 })).reverse()
    .map(({ index, x }) => {
      const text = index === null ? "" : grouped(index);
      const half = text.length * DIGIT / 2 + 2;
      if (!text || x + half > free) return null;
      free = x - half;
      return h("text.tick", { x, y: TOP - 10 }, text);
    });
}

/**
 * @param {Cluster} cluster
 * @param {Election[]} elections
 * @param {number} boxWidth in pixels, to choose how many entries fit
 */
export function logs({ members }, elections, boxWidth) {
  const width = boxWidth - NAMES;
  const reports = members.flatMap(({ report }) => report ?? []);
  const known = members.map((member) => logOf(member, reports, elections));
  const all = known.flatMap((log) => log ?? []);
  const room = Math.min(Math.max(Math.floor(width / COLUMN_MIN), COLUMNS_MIN), COLUMNS_MAX);
  const columns = columnsOf(all.map(endOf), room);
  const step = Math.min(width / Math.max(columns.length, room), COLUMN_MAX);
  const descriptions = members.map((member, at) => description(member, known[at]));
  const names = members.map((member, at) => h("li",
    { title: descriptions[at], class: !isReachable(member) && "faint" }, nameOf(member)));
  const label = descriptions.join(". ");
  return h("section.card", { id: "logs" },
    h("header", {}, h("h2", {}, "Replicated log"),
      h("ul.legend", {}, h("li.committed", {}, "committed"),
        h("li.uncommitted", {}, "not committed"), h("li.commit", {}, "commit index"))),
    h("div.lanes", {},
      h("ul", { "aria-hidden": "true" }, h("li.axis", {}, "index"), names),
      h("svg", { height: TOP + members.length * ROW - 4, role: "img", "aria-label": label },
        h("g", {}, indexLabels(columns, step)),
        h("g", {}, members.map((member, at) =>
          row(member, { own: known[at], all }, columns, { y: TOP + at * ROW, step }))))),
    h("p.faint.small", {}, "Each box is an entry, with the term of the leader that created it. An "
      + "entry is committed once a majority holds it."
      + (members.every(isReachable) ? ""
        : " A pale row has the entries that a silent member is known to have held.")));
}
