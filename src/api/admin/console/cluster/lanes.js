// The time line: one lane for each member, coloured by its role, with the gaps in writes marked.

import { h } from "../lib/dom.js";
import { clock, millis } from "../lib/format.js";
import { extent, overlaps, percent, place, timeAxis } from "./axis.js";

/** @import { Interval } from "./axis.js" */
/**
 * @typedef {Interval & {role: string, label?: string, isStrip?: boolean}} Period The role is the
 *   bar's class. A strip is drawn below the lane's other bars.
 */
/** @typedef {Interval & {label: string, isHarmless?: boolean}} Mark */

/** @type {Record<string, string>} */
const ROLES = {
  leader: "leader", follower: "follower", candidate: "candidate", leaderless: "no leader",
  unreachable: "unreachable", stopped: "stopped",
};

/** @param {Period} period */
const labelOf = ({ role, label }) => label ?? ROLES[role];

/** Sizes in pixels. They must match the style sheet's sizes for the names beside the lanes. */
const [TOP, LANE, BAR, NAMES, LETTER, STRIP] = [30, 34, 26, 76, 7, 4];

/**
 * @param {Period} period
 * @param {number} y
 * @param {Interval} span
 * @param {number} width
 */
function bar(period, y, span, width) {
  const [left, right] = [place(span, period.from), place(span, period.to)];
  const name = labelOf(period);
  const fits = !period.isStrip && (right - left) * width / 100 > name.length * LETTER + 16;
  const shape = period.isStrip ? { y: y + BAR + 1, height: STRIP } : { y, height: BAR, rx: 4 };
  return h("g.period", { class: period.role },
    h("title", {}, `${name} from ${clock(period.from)}, for ${millis(period.to - period.from)}`),
    h("rect", { ...extent(span, period), ...shape }),
    fits && h("text", { x: percent(left), dx: 9, y: y + 17.5 }, name));
}

/**
 * Draws the marks with their labels. If two labels would overlap, only the later one is drawn.
 * @param {Mark[]} marks in order of time
 * @param {Interval} span
 * @param {number} bottom
 * @param {number} width
 */
function flags(marks, span, bottom, width) {
  let free = Infinity;
  return [...marks].reverse().map((mark) => {
    const middle = (place(span, mark.from) + place(span, mark.to)) / 2;
    const half = mark.label.length * LETTER / 2 + 8;
    const centre = Math.min(Math.max(middle * width / 100, half), width - half);
    const hasRoom = centre + half < free;
    if (hasRoom) free = centre - half - 2;
    const ends = [mark.from, mark.to].map((at) => percent(place(span, at)));
    return h("g.mark", { class: mark.isHarmless && "harmless" },
      h("rect.gap", { ...extent(span, mark), y: 20, height: bottom - 20 }),
      ends.map((x) => h("line", { x1: x, x2: x, y1: 20, y2: bottom })),
      hasRoom && h("svg", { x: percent(100 * centre / width) },
        h("rect.flag", { x: -half, width: 2 * half, height: 21, rx: 10.5 }),
        h("text", { y: 14.5 }, mark.label)));
  });
}

/**
 * @param {{name: string, periods: Period[]}[]} members
 * @param {Mark[]} marks
 * @param {Interval} span
 * @param {number} boxWidth in pixels, to choose the labels that fit
 * @param {number} [origin] the time from which the axis counts
 */
export function lanes(members, marks, span, boxWidth, origin) {
  const [width, bottom] = [boxWidth - NAMES, TOP + members.length * LANE - 4];
  const shown = members.map(({ periods }) => periods.filter((period) => overlaps(span, period)));
  const gaps = marks.filter((mark) => overlaps(span, mark));
  const description = members.map(({ name }, at) =>
    `${name}: ${shown[at].map(labelOf).join(", then ") || "unknown"}`);
  return h("div.lanes", {},
    h("ul", { "aria-hidden": "true" }, members.map(({ name }) => h("li", { title: name }, name))),
    h("svg", { height: bottom + 22, role: "img", "aria-label": description.join(". ") },
      timeAxis(span, { top: TOP - 4, bottom, width }, origin),
      h("g", {}, flags(gaps, span, bottom, width)),
      h("g", {}, shown.map((periods, at) => h("g", {},
        h("rect.track", { y: TOP + at * LANE, width: "100%", height: BAR, rx: 4 }),
        periods.map((period) => bar(period, TOP + at * LANE, span, width)))))));
}

export const legend = () => h("ul.legend", {},
  Object.entries({ ...ROLES, gap: "gap in writes", harmless: "transfer" })
    .map(([role, name]) => h("li", { class: role }, name)));
