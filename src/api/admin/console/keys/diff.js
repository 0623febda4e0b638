// The lines in which two values differ.

import { h } from "../lib/dom.js";
import { counted } from "../lib/format.js";
import { formatsOf, formatted } from "./value.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @typedef {[sign: " " | "-" | "+", text: string]} Line */

/** The size limit of the comparison table. Above it, the diff is not minimal. */
const CELLS_MAX = 4e6;
const CONTEXT_LINES = 2;
const LINES_MAX = 400;
const COLUMNS_MAX = 2000;

/**
 * Computes a line diff from the longest common subsequence.
 * @param {string[]} old
 * @param {string[]} fresh
 * @returns {Line[]}
 */
function compare(old, fresh) {
  const shorter = Math.min(old.length, fresh.length);
  let [head, tail] = [0, 0];
  while (head < shorter && old[head] === fresh[head]) head += 1;
  while (head + tail < shorter && old.at(-1 - tail) === fresh.at(-1 - tail)) tail += 1;
  const [a, b] = [old, fresh].map((lines) => lines.slice(head, lines.length - tail));
  const isSmall = a.length * b.length <= CELLS_MAX;
  const stride = b.length + 1;
  const common = new Uint16Array(isSmall ? (a.length + 1) * stride : 0);
  for (let i = isSmall ? a.length - 1 : -1; i >= 0; i -= 1) {
    for (let j = b.length - 1, at = i * stride + j; j >= 0; j -= 1, at -= 1) {
      common[at] = a[i] === b[j]
        ? common[at + stride + 1] + 1 : Math.max(common[at + stride], common[at + 1]);
    }
  }
  /** @type {Line[]} */
  const lines = old.slice(0, head).map((text) => [" ", text]);
  for (let [i, j] = [0, 0]; i < a.length || j < b.length;) {
    const at = i * stride + j;
    const drops = i < a.length && (j === b.length || !isSmall
      || common[at + stride] >= common[at + 1]);
    const sign = a[i] === b[j] ? " " : drops ? "-" : "+";
    lines.push([sign, sign === "+" ? b[j] : a[i]]);
    if (sign !== "+") i += 1;
    if (sign !== "-") j += 1;
  }
  for (const text of old.slice(old.length - tail)) lines.push([" ", text]);
  return lines;
}

/**
 * @param {Bytes} old
 * @param {Bytes} fresh
 */
export function diff(old, fresh) {
  if (old === fresh) return h("p.faint", {}, "The value is the same.");
  const [before, after] = [formatsOf(old), formatsOf(fresh)];
  // Use the first format in which the values differ. A format may hide differences, such as
  // spacing.
  const isBinary = [before[0], after[0]].includes("Hex");
  const format = before.find((one) => !isBinary && after.includes(one)
    && formatted(old, one) !== formatted(fresh, one)) ?? "Hex";
  const lines = compare(formatted(old, format).split("\n"), formatted(fresh, format).split("\n"));
  const isNear = lines.map((_, at) => lines
    .slice(Math.max(at - CONTEXT_LINES, 0), at + CONTEXT_LINES + 1).some(([sign]) => sign !== " "));
  const kept = [...lines.keys()].filter((at) => isNear[at] || isNear[at - 1] || at === 0);
  const rows = kept.slice(0, LINES_MAX).map((at) => {
    const [sign, text] = lines[at];
    if (!isNear[at]) return h("span.faint", {}, "  ⋯");
    const cut = text.length > COLUMNS_MAX ? `${text.slice(0, COLUMNS_MAX)}…` : text;
    return h({ " ": "span", "-": "del", "+": "ins" }[sign], {}, `${sign} ${cut}`);
  });
  return h("pre.value.diff", { tabindex: 0, role: "region", "aria-label": "Difference" }, rows,
    kept.length > LINES_MAX && h("span.faint", {}, counted(kept.length - LINES_MAX, "more line")));
}
