// The replicated log: one row for each member, with its last entries coloured by term.

import { h } from "../lib/dom.js";
import { isReachable, nameOf } from "../lib/feed.js";
import { grouped } from "../lib/format.js";

/** @import { Cluster, Member, Report } from "../lib/feed.js" */
/** @typedef {number | null} Column an index, or null where indexes are left out */

/** Sizes in pixels. They must match the style sheet's sizes for the names beside the rows. */
const [TOP, ROW, BOX, NAMES, DIGIT] = [30, 34, 26, 76, 7];
const [COLUMN_MIN, COLUMN_MAX] = [24, 52];
const [COLUMNS_MIN, COLUMNS_MAX] = [10, 20];
/** The style sheet has this many colours for terms. */
const COLOURS = 5;

/**
 * The last index of a log. A report whose conditions cannot be read has only the commit index.
 * @param {Report} report
 */
const endOf = ({ log, commit_index: commit }) => log?.last_index ?? commit;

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
 * @param {Report} own
 * @param {Report[]} all
 */
function termAt(index, own, all) {
  const known = (/** @type {Report} */ { log }) =>
    log?.term_starts.findLast(([first]) => first <= index)?.[1];
  const isCommitted = (/** @type {Report} */ report) => index <= report.commit_index;
  return known(own)
    ?? (isCommitted(own) ? all.filter(isCommitted).map(known).find(Boolean) : undefined);
}

/**
 * A member's log in words.
 * @param {Member} member
 */
function description(member) {
  const { report } = member;
  if (!report) return `${nameOf(member)}: unknown`;
  return `${nameOf(member)}: entries up to ${endOf(report)}, committed up to ${report.commit_index}`
    + (isReachable(member) ? "" : ", by its last report");
}

/**
 * @param {Member} member
 * @param {Report[]} all the reports of all members
 * @param {Column[]} columns
 * @param {{y: number, step: number}} box the row's top, and the width of a column
 */
function row(member, all, columns, { y, step }) {
  const { report } = member;
  if (!report) return h("text.tick.start", { y: y + 17.5 }, "no report yet");
  const entries = columns.map((index, at) => {
    const [x, middle] = [at * step, (at + 0.5) * step - 2];
    if ((index ?? (columns[at - 1] ?? 0) + 1) > endOf(report)) return null;
    if (index === null) return h("text.tick", { x: middle, y: y + 15 }, "…");
    const [term, isCommitted] = [termAt(index, report, all), index <= report.commit_index];
    const colour = term === undefined ? "" : `colour${term % COLOURS}`;
    const label = String(term ?? "");
    const origin = term ? `term ${grouped(term)}` : "in a snapshot";
    return h("g.entry", { class: `${colour} ${isCommitted ? "" : "uncommitted"}` },
      h("title", {}, `entry ${grouped(index)}, ${origin}, ${isCommitted ? "" : "not "}committed`),
      h("rect", { x, y, width: step - 4, height: BOX, rx: 4 }),
      label.length * DIGIT < step && h("text", { x: middle, y: y + 17.5 }, label));
  });
  const committed = columns.indexOf(report.commit_index);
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
 * @param {number} boxWidth in pixels, to choose how many entries fit
 */
export function logs({ members }, boxWidth) {
  const width = boxWidth - NAMES;
  const reports = members.flatMap(({ report }) => report ?? []);
  const room = Math.min(Math.max(Math.floor(width / COLUMN_MIN), COLUMNS_MIN), COLUMNS_MAX);
  const columns = columnsOf(reports.map(endOf), room);
  const step = Math.min(width / Math.max(columns.length, room), COLUMN_MAX);
  const names = members.map((member) => h("li",
    { title: description(member), class: !isReachable(member) && "faint" }, nameOf(member)));
  const label = members.map(description).join(". ");
  return h("section.card", { id: "logs" },
    h("header", {}, h("h2", {}, "Replicated log"),
      h("ul.legend", {}, h("li.committed", {}, "committed"),
        h("li.uncommitted", {}, "not committed"), h("li.commit", {}, "commit index"))),
    h("div.lanes", {},
      h("ul", { "aria-hidden": "true" }, h("li.axis", {}, "index"), names),
      h("svg", { height: TOP + members.length * ROW - 4, role: "img", "aria-label": label },
        h("g", {}, indexLabels(columns, step)),
        h("g", {}, members.map((member, at) =>
          row(member, reports, columns, { y: TOP + at * ROW, step }))))),
    h("p.faint.small", {}, "Each box is an entry, with the term of the leader that created it. An "
      + "entry is committed once a majority holds it."
      + (members.every(isReachable) ? "" : " A pale row is that member's last report.")));
}
