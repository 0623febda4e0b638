// The time axis that the lanes and the plots share. Positions are percentages, so a drawing
// stretches with its box while its text keeps its size.

import { h } from "../lib/dom.js";

/** @typedef {{from: number, to: number}} Interval in milliseconds since 1970 */

const [SECOND, MINUTE, HOUR, DAY] = [1000, 60000, 3600000, 86400000];
const STEPS = [
  ...[1, 2, 5, 10, 20, 50, 100, 200, 500],
  ...[1, 2, 5, 10, 15, 30].flatMap((count) => [count * SECOND, count * MINUTE]),
  ...[1, 2, 6, 12].map((count) => count * HOUR),
  ...[1, 2, 7, 30, 90, 365].map((count) => count * DAY),
].sort((one, other) => one - other);

/**
 * Where `at` lies in `span`, from 0 to 100.
 * @param {Interval} span
 * @param {number} at
 */
export const place = ({ from, to }, at) =>
  Math.min(Math.max(100 * (at - from) / (to - from), 0), 100);

/** @param {number} share from 0 to 100 */
export const percent = (share) => `${share.toFixed(2)}%`;

/**
 * The position of a rectangle that covers `part` of `span`.
 * @param {Interval} span
 * @param {Interval} part
 */
export const extent = (span, { from, to }) =>
  ({ x: percent(place(span, from)), width: percent(place(span, to) - place(span, from)) });

/**
 * @param {Interval} span
 * @param {Interval} part
 */
export const overlaps = (span, part) => part.to >= span.from && part.from <= span.to;

/**
 * @param {number} at
 * @param {number} step
 */
function timeLabel(at, step) {
  const date = new Date(at);
  if (step >= DAY) return date.toLocaleDateString("en", { month: "short", day: "numeric" });
  return date.toTimeString().slice(0, step >= MINUTE ? 5 : 8);
}

/**
 * Grid lines from `top` to `bottom`, with labels below.
 * @param {Interval} span
 * @param {{top: number, bottom: number, width: number}} box in pixels
 * @param {number} [origin] labels begin at and count from this time; without it they are times of
 *   day
 */
export function timeAxis(span, { top, bottom, width }, origin) {
  const length = span.to - span.from;
  const step = STEPS.find((one) => one / length * width >= 76) ?? length;
  const zero = origin ?? new Date(span.to).getTimezoneOffset() * MINUTE;
  /** @type {import("../lib/dom.js").Child[]} */
  const ticks = [];
  for (let at = zero + Math.ceil((span.from - zero) / step) * step; at <= span.to; at += step) {
    const share = place(span, at);
    const [x, margin] = [percent(share), Math.min(share, 100 - share) * width / 100];
    const text = origin === undefined ? timeLabel(at, step)
      : step < SECOND ? `${at - origin} ms` : `${(at - origin) / SECOND} s`;
    ticks.push(h("line.grid", { x1: x, x2: x, y1: top, y2: bottom }),
      at >= (origin ?? at) && margin > 3.2 * text.length
        && h("text.tick", { x, y: bottom + 16 }, text));
  }
  return h("g", {}, ticks);
}
