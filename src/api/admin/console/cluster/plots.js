// Plots of the requests to all members, from the samples that each member takes.

import { act, h } from "../lib/dom.js";
import { copyButton } from "../lib/export.js";
import { SAMPLE_MS, hasLeader, isReachable, nameOf } from "../lib/feed.js";
import { clock, grouped, listed, millis } from "../lib/format.js";
import { folding } from "../lib/widgets.js";
import { extent, overlaps, percent, place, timeAxis } from "./axis.js";

/** @import { Calls, Cluster, Sample } from "../lib/feed.js" */
/** @import { Interval } from "./axis.js" */
/** @import { Mark } from "./lanes.js" */
/** @typedef {{at: number, samples: Sample[]}} Point */
/** @typedef {{name: string, tone: string, of: (samples: Sample[]) => number | null}} Series */
/**
 * The grid lines of an axis from the bottom up, and where a value lies on it, from 0 to 1.
 * @typedef {{ticks: number[], share: (value: number) => number}} Scale
 */
/**
 * @typedef {object} Plot
 * @property {string} title
 * @property {(values: number[]) => Scale} scale
 * @property {(value: number) => string} show
 * @property {Series[]} series
 */

const HEIGHT = 104;
/** Below this many requests, the cluster counts as idle. The quick start stays below it. */
const IDLE_CALLS = 50;
const LOAD_COMMAND = "raft-drill load mixed --clients 1 --keys 100 --duration-s 60";

/** @param {number[]} numbers */
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

/** @type {(count: (sample: Sample) => number) => Series["of"]} */
const rate = (count) => (samples) => sum(samples.map(count)) * 1000 / SAMPLE_MS;

/**
 * Defines a latency plot. Its median is the weighted mean of the members' medians, and its p99 is
 * the highest p99 of any member.
 * @param {string} title
 * @param {(sample: Sample) => Calls} kind
 * @returns {Plot}
 */
function latency(title, kind) {
  /** @type {(us: (parts: Calls[], calls: number) => number) => Series["of"]} */
  const inMs = (us) => (samples) => {
    const calls = sum(samples.map((sample) => kind(sample).calls));
    return calls === 0 ? null : us(samples.map(kind), calls) / 1000;
  };
  const median = inMs((parts, calls) => sum(parts.map((one) => one.p50_us * one.calls)) / calls);
  const p99 = inMs((parts) => Math.max(...parts.map((one) => one.p99_us)));
  const series = [
    { name: "median", tone: "first", of: median },
    { name: "p99", tone: "second", of: p99 },
  ];
  const show = (/** @type {number} */ ms) =>
    (ms < 1000 ? millis(ms) : `${Number((ms / 1000).toFixed(1))} s`);
  return { title, scale: logarithmic, show, series };
}

/** @type {Plot[]} */
const PLOTS = [
  {
    title: "Requests per second",
    scale: linear,
    show: (value) => (value < 10 ? String(Number(value.toFixed(1))) : grouped(value)),
    series: [
      { name: "reads", tone: "first", of: rate((sample) => sample.reads.calls) },
      { name: "writes", tone: "second", of: rate((sample) => sample.writes.calls) },
      { name: "errors", tone: "errors", of: rate((sample) => sample.failed_calls) },
    ],
  },
  latency("Latency of reads", (sample) => sample.reads),
  latency("Latency of writes", (sample) => sample.writes),
];

/** @type {number | null} Where the pointer is, from 0 to 1. All plots show the values there. */
let pointer = null;

/**
 * Groups the samples in `span` by time. Omits the latest interval while a member's sample for it is
 * still due, because an incomplete sum would look like a dip.
 * @param {Cluster} cluster
 * @param {Interval} span
 * @returns {Point[]}
 */
function pointsOf({ members }, span) {
  const ends = members.filter(isReachable).map(({ samples }) => samples.at(-1)?.at_ms ?? 0);
  const latest = Math.max(...ends);
  const end = ends.includes(latest - SAMPLE_MS) ? latest - SAMPLE_MS : latest;
  /** @type {Map<number, Sample[]>} */
  const byTime = new Map();
  for (const sample of members.flatMap(({ samples }) => samples)) {
    if (sample.at_ms < span.from || sample.at_ms > end) continue;
    byTime.set(sample.at_ms, [...byTime.get(sample.at_ms) ?? [], sample]);
  }
  return [...byTime].map(([at, samples]) => ({ at, samples })).sort((a, b) => a.at - b.at);
}

/**
 * A linear scale from 0 to a round number whose half is round too.
 * @param {number[]} values
 * @returns {Scale}
 */
function linear(values) {
  const most = Math.max(2, ...values);
  const power = 10 ** Math.floor(Math.log10(most));
  const top = power * ([1, 2, 3, 4, 6, 8].find((digit) => digit * power >= most) ?? 10);
  return { ticks: [0, top / 2, top], share: (value) => value / top };
}

/**
 * A logarithmic scale over whole powers of ten. It keeps the median readable beside the high p99 of
 * an outage.
 * @param {number[]} values
 * @returns {Scale}
 */
function logarithmic(values) {
  const log = (/** @type {number} */ value) => Math.log10(Math.max(value, 0.01));
  const low = Math.floor(Math.min(0, ...values.map(log)));
  const decades = Math.ceil(Math.max(1, ...values.map(log))) - low;
  const ticks = Array.from({ length: decades + 1 }, (_, at) => 10 ** (low + at));
  return { ticks, share: (value) => (log(value) - low) / decades };
}

/**
 * @param {Plot} plot
 * @param {Point[]} points
 * @param {Mark[]} gaps
 * @param {Interval} span
 * @param {number} width
 */
function figure({ title, scale, show, series }, points, gaps, span, width) {
  const values = series.map(({ of }) => points.map(({ samples }) => of(samples)));
  const { ticks, share } = scale(values.flat().filter((value) => value !== null));
  const y = (/** @type {number} */ value) => HEIGHT * (1 - share(value));
  const distances = points.map(({ at }) => Math.abs(place(span, at) - 100 * (pointer ?? 1)));
  const chosen = distances.lastIndexOf(Math.min(...distances));
  const x = chosen >= 0 && pointer !== null && percent(place(span, points[chosen].at));
  const path = (/** @type {(number | null)[]} */ line) => line.map((value, at) => {
    if (value === null) return "";
    const joins = at > 0 && line[at - 1] !== null && points[at].at - points[at - 1].at <= SAMPLE_MS;
    // Append a zero-length line (`h0`), so that an isolated point between two gaps is drawn too.
    return `${joins ? "L" : "M"}${place(span, points[at].at).toFixed(2)},${y(value).toFixed(1)}h0`;
  }).join("");
  const point = act((/** @type {PointerEvent} */ event) => {
    const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    pointer = (event.clientX - box.left) / box.width;
  });
  const step = act((/** @type {KeyboardEvent} */ { key }) => {
    const next = points[chosen + ({ ArrowLeft: -1, ArrowRight: 1 }[key] ?? NaN)];
    if (next) pointer = place(span, next.at) / 100;
  });
  const leave = act(() => { pointer = null; });
  return h("figure.card.plot", {},
    h("figcaption", {}, h("h3", {}, title), x && h("span.faint", {}, clock(points[chosen].at))),
    h("ul.legend", {}, series.map(({ name, tone }, at) => {
      const value = values[at][chosen] ?? null;
      return h("li", { class: tone }, `${name} `, h("b", {}, value === null ? "–" : show(value)));
    })),
    h("svg", {
      height: HEIGHT + 20, role: "img", tabindex: 0,
      "aria-label": `${title}. The arrow keys choose a time.`,
      onpointermove: point, onpointerdown: point, onpointerleave: leave, onblur: leave,
      onkeydown: step,
    },
    timeAxis(span, { top: 0, bottom: HEIGHT, width }),
    ticks.map((value) => h("g", {},
      h("line.grid", { x2: "100%", y1: y(value), y2: y(value) }),
      h("text.tick.value", { x: -6, y: y(value) + 4 }, show(value)))),
    h("g", {}, gaps.filter((gap) => overlaps(span, gap)).map((gap) => {
      const end = percent(place(span, gap.to));
      return h("g.mark", { class: gap.isHarmless && "harmless" },
        h("rect.gap", { ...extent(span, gap), height: HEIGHT }),
        h("line", { x1: end, x2: end, y2: HEIGHT }));
    })),
    h("svg", { height: HEIGHT, viewBox: `0 0 100 ${HEIGHT}`, preserveAspectRatio: "none" },
      series.map(({ tone }, at) => h("path", { class: tone, d: path(values[at]) }))),
    x && h("g", {}, h("line.cursor", { x1: x, x2: x, y2: HEIGHT }), series.map(({ tone }, at) => {
      const value = values[at][chosen];
      return value !== null && h("circle", { class: tone, cx: x, cy: y(value), r: 3.5 });
    }))));
}

/** Says how to fill the plots. */
const loadHint = () => h("div.buttons", { id: "load-hint" },
  h("p.faint.small", {}, "This command fills the plots for a minute, unless logins are on, and "
    + "leaves 100 keys under load/. For the compose cluster, put ",
  h("code", {}, "docker exec node2"), " before the command."),
  h("code.command", {}, LOAD_COMMAND),
  copyButton("Copy the command that starts a load", () => LOAD_COMMAND, "Copy"));

/** @type {Map<string, boolean>} Whether the user has unfolded or folded the plots. */
const unfolded = new Map();

/**
 * The plots, which are folded away while the cluster is idle.
 * @param {Cluster} cluster
 * @param {Mark[]} gaps the times without writes
 * @param {Interval} span
 */
export function plots(cluster, gaps, span) {
  const points = pointsOf(cluster, span);
  const samples = points.flatMap((point) => point.samples);
  const isIdle = sum(samples.map(({ reads, writes }) => reads.calls + writes.calls)) < IDLE_CALLS
    && samples.every((sample) => sample.failed_calls === 0);
  const away = cluster.members.filter((member) => !isReachable(member) && !member.stopped);
  const width = document.querySelector(".plot > svg")?.clientWidth || 280;
  return h("details", { id: "plots", ...folding(unfolded, "plots", !isIdle) },
    h("summary", {}, isIdle ? "Requests: the cluster is nearly idle" : "Requests"),
    isIdle && hasLeader() && loadHint(),
    away.length > 0 && h("p.faint.small", {},
      `The plots lack any requests to ${listed(away.map(nameOf))} since the last contact.`),
    h("div.cards", {}, PLOTS.map((plot) => figure(plot, points, gaps, span, width))));
}
