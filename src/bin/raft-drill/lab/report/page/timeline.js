// The timeline on the lab's page: a lane for each instance and each member, and the latest events.

import { lanes } from "../../../../../api/admin/console/cluster/lanes.js";
import { h } from "../../../../../api/admin/console/lib/dom.js";
import { clock, millis } from "../../../../../api/admin/console/lib/format.js";

/** @import { Role } from "../../../../../api/admin/console/cluster/history.js" */
/** @import { Figures } from "./application.js" */
/** @import { Child } from "../../../../../api/admin/console/lib/dom.js" */
/** @typedef {{from_ms: number, to_ms: number}} Time since the start of the lab */
/**
 * @typedef {Time & {id: number, kind: string, title: string, ended: boolean, note: string}} Fault
 * @typedef {{name: string, group: string, help: string, global: boolean, duration_ms: number}} Kind
 */
/**
 * @typedef {object} InstanceLane
 * @property {number} number
 * @property {string} name
 * @property {(Time & {state: keyof STATES})[]} periods
 * @property {(Time & {state: keyof WRITES})[]} writes
 */
/**
 * @typedef {object} State
 * @property {number} now_ms
 * @property {boolean} is_scheduled whether a schedule, rather than the user, injects the faults
 * @property {string | null} system the program that the members run
 * @property {string | null} leader
 * @property {{name: string, endpoint: string, periods: (Time & {role: Role})[]}[]} members
 * @property {InstanceLane[]} instances
 * @property {string | null} awaited the condition that the first fault is waiting for
 * @property {{at_ms: number, leader: string, term: number}[]} elections
 * @property {Fault[]} faults
 * @property {Kind[]} kinds
 * @property {{running: boolean, writes: number, pauses_ms: [number, number][]}} load
 */

const [SPAN_MIN_MS, SPAN_MAX_MS] = [15000, 90000];
const EVENTS_SHOWN = 8;
/** A write pause that begins within this time after a fault is still attributed to that fault. */
const AFTERMATH_MS = 300;
const ROLES = {
  leader: "leader", follower: "follower", leaderless: "no leader", unreachable: "unreachable",
  gap: "fault",
};
const STATES = {
  leads: "leads", works: "works", runs: "runs", down: "down", frozen: "frozen", stopped: "stopped",
  "two-leaders": "two leaders",
};
const WRITES = { acknowledged: "acknowledged", doubled: "doubled", lost: "lost" };

/** @param {string} name */
export const words = (name) =>
  name[0].toUpperCase() + name.slice(1).replace(/(?<!keep|one)-/g, " ");

/** @param {Fault} fault */
const title = (fault) => words(fault.title);

/**
 * The latest faults and elections.
 * @param {State} state
 * @param {Figures[]} figures
 * @param {number} origin
 */
function events({ faults, elections, load }, figures, origin) {
  const rows = faults.map((fault) => {
    const pauses = load.pauses_ms
      .filter(([from, to]) => to >= fault.from_ms && from <= fault.to_ms + AFTERMATH_MS)
      .map(([from, to]) => to - from);
    const lasted = fault.ended ? `for ${millis(fault.to_ms - fault.from_ms)}` : "in effect";
    const { successor, takeover_ms: takeover, downtime_ms: downtime } =
      figures.find(({ id }) => id === fault.id) ?? {};
    return { at: fault.from_ms, key: `fault ${fault.id}`, cells: [
      h("span.what", {}, h("b", {}, title(fault)), ` ${lasted}`, fault.note && `; ${fault.note}`),
      takeover ? h("span", {}, `instance ${successor} took over after ${millis(takeover)}`) : null,
      downtime ? h("span.pause", {}, `down for ${millis(downtime)}`) : null,
      pauses.length > 0 && h("span.pause", {}, `a write waited ${millis(Math.max(...pauses))}`),
    ] };
  }).concat(elections.map(({ at_ms: at, leader, term }) => ({
    at, key: `term ${term}`, cells: [h("span.what", {}, `${leader} was elected in term ${term}`)],
  })));
  return h("ol.events", {}, rows.sort((one, other) => other.at - one.at).slice(0, EVENTS_SHOWN)
    .map(({ at, key, cells }) => h("li", { key }, h("time.faint", {}, clock(origin + at)), cells)));
}

/**
 * @param {string} name
 * @param {Record<string, string>} paints the label for each CSS class
 */
const legend = (name, paints) => h("div.key", {}, h("span.faint.small", {}, name),
  h("ul.legend", {},
    Object.entries(paints).map(([paint, label]) => h("li", { class: paint }, label))));

/**
 * @param {State} state
 * @param {Figures[]} figures
 * @param {number} origin the start of the lab, by the browser's clock
 * @param {Child[]} controls
 */
export function timeline(state, figures, origin, controls) {
  const { now_ms: now, members, instances, faults } = state;
  const interval = (/** @type {Time} */ time) =>
    ({ from: origin + time.from_ms, to: origin + Math.min(time.to_ms, now) });
  const ofMembers = members.map(({ name, periods }) =>
    ({ name, periods: periods.map((period) => ({ role: period.role, ...interval(period) })) }));
  const ofInstances = instances.map(({ name, periods, writes }) => ({
    name,
    periods: [
      ...periods.map((one) => ({ role: one.state, label: STATES[one.state], ...interval(one) })),
      ...writes.map((one) =>
        ({ role: one.state, label: `${one.state} writes`, isStrip: true, ...interval(one) })),
    ],
  }));
  const marks = faults.map((fault) => ({ ...interval(fault), label: title(fault) }));
  const from = origin + Math.max(now - SPAN_MAX_MS, 0);
  const span = { from, to: Math.max(origin + now, from + SPAN_MIN_MS) };
  const width = document.querySelector(".lanes")?.clientWidth || innerWidth - 80;
  return h("section.card", { id: "timeline" },
    h("header", {}, h("h2", {}, "Timeline"), controls),
    state.is_scheduled && state.awaited
      && h("p.faint", {}, `The faults wait for ${state.awaited}.`),
    lanes([...ofInstances, ...ofMembers], marks, span, width),
    instances.length > 0 && legend("Instances", STATES),
    instances.some(({ writes }) => writes.length > 0) && legend("Writes", WRITES),
    members.length > 0 && legend("Members", ROLES),
    events(state, figures, origin));
}
