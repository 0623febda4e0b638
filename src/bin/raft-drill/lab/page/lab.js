// The lab's page: a button for each fault, the user's application, and the console's lanes.

import { lanes } from "../../../../api/admin/console/cluster/lanes.js";
import { act, h, mount, patch, redraw } from "../../../../api/admin/console/lib/dom.js";
import { clock, counted, millis, reason } from "../../../../api/admin/console/lib/format.js";
import { choice, pending, problem } from "../../../../api/admin/console/lib/widgets.js";
import { application } from "./application.js";

/** @import { Role } from "../../../../api/admin/console/cluster/history.js" */
/** @import { Application } from "./application.js" */
/** @typedef {{from_ms: number, to_ms: number}} Time since the start of the lab */
/**
 * @typedef {Time & {id: number, kind: string, target: string, ended: boolean, note: string}} Fault
 * @typedef {{name: string, group: string, help: string, global: boolean, duration_ms: number}} Kind
 */
/**
 * @typedef {object} State
 * @property {number} now_ms
 * @property {boolean} is_scheduled a schedule causes the faults, and no user
 * @property {string} system the program that the members run
 * @property {string | null} leader
 * @property {{name: string, endpoint: string, periods: (Time & {role: Role})[]}[]} members
 * @property {{at_ms: number, leader: string, term: number}[]} elections
 * @property {Fault[]} faults
 * @property {Kind[]} kinds
 * @property {{running: boolean, writes: number, pauses_ms: [number, number][]}} load
 */

const [POLL_MS, APPLICATION_POLL_MS] = [200, 500];
const [SPAN_MIN_MS, SPAN_MAX_MS] = [15000, 60000];
const EVENTS_SHOWN = 8;
/** A pause that begins this long after a fault still belongs to it. */
const AFTERMATH_MS = 300;
const GROUPS = {
  members: "Members", network: "Between members", clients: "Between client and member",
  protocol: "Protocol",
};
const LEGEND = {
  leader: "leader", follower: "follower", leaderless: "no leader", unreachable: "unreachable",
  gap: "fault",
};
const DURATIONS = { "2 s": 2000, "5 s": 5000, "30 s": 30000 };
/** The duration of the faults that have none of their own. */
const USUAL_MS = 5000;

/** @type {State | null} */
let state = null;
/** @type {Application} */
let observed = { instances: [], findings: [], blind_spot: null };
/** The start of the lab, by the browser's clock. */
let origin = 0;
let [target, help, refusal, outage] = ["default", "", "", ""];
/** @type {keyof DURATIONS} */
let duration = "5 s";

/**
 * @param {string} method
 * @param {string} path
 * @param {object} [body]
 */
async function call(method, path, body) {
  const response = await fetch(`api/${path}`, { method, body: JSON.stringify(body) });
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.error);
  return answer;
}

/** @param {Parameters<typeof call>} request */
const command = (...request) => act(async () => {
  refusal = "";
  await call(...request).catch((error) => { refusal = reason(error); });
});

/** @param {string} name */
const words = (name) => name[0].toUpperCase() + name.slice(1).replace(/(?<!keep|one)-/g, " ");

/** @param {Fault} fault */
const title = (fault) => words(fault.kind) + (fault.target === "all" ? "" : ` ${fault.target}`);

/**
 * @param {Kind} kind
 * @param {Fault[]} active
 */
function button(kind, active) {
  const explain = act(() => { help = `${words(kind.name)}: ${kind.help}.`; });
  return h("button", {
    class: active.some((fault) => fault.kind === kind.name) && "active",
    onpointerenter: explain,
    onfocus: explain,
    onclick: command("POST", "faults", {
      kind: kind.name,
      target: kind.global || target === "default" ? undefined : target,
      duration_ms: kind.duration_ms === USUAL_MS ? DURATIONS[duration] : undefined,
    }),
  }, words(kind.name));
}

/** @param {State} state */
function controls({ members, kinds, faults }) {
  const active = faults.filter(({ ended }) => !ended);
  const targets = ["default", "leader", "follower", ...members.map(({ name }) => name)];
  const durations = /** @type {(keyof DURATIONS)[]} */ (Object.keys(DURATIONS));
  return h("section.card", {},
    h("header", {}, h("h2", {}, "Faults"),
      h("span.faint.small", {}, "Target"),
      choice("Target", targets, target, (name) => { target = name; redraw(); }),
      h("span.faint.small", {}, "Duration"),
      choice("Duration", durations, duration, (name) => { duration = name; redraw(); }),
      h("button", { disabled: active.length === 0, onclick: command("DELETE", "faults") }, "Heal")),
    h("div.groups", {}, Object.entries(GROUPS).map(([group, name]) => h("div", {},
      h("h3", {}, name),
      h("div.buttons", {},
        kinds.filter((kind) => kind.group === group).map((kind) => button(kind, active)))))),
    h("p.faint.small", { id: "help" },
      help || "Each fault ends by itself. Most are aimed at the leader by default."),
    problem(refusal));
}

/**
 * The latest faults and elections.
 * @param {State} state
 */
function events({ faults, elections, load }) {
  const rows = faults.map((fault) => {
    const pauses = load.pauses_ms
      .filter(([from, to]) => to >= fault.from_ms && from <= fault.to_ms + AFTERMATH_MS)
      .map(([from, to]) => to - from);
    const lasted = fault.ended ? `for ${millis(fault.to_ms - fault.from_ms)}` : "in effect";
    return { at: fault.from_ms, key: `fault ${fault.id}`, cells: [
      h("span.what", {}, h("b", {}, title(fault)), ` ${lasted}`, fault.note && `; ${fault.note}`),
      pauses.length > 0 && h("span.pause", {}, `a write waited ${millis(Math.max(...pauses))}`),
    ] };
  }).concat(elections.map(({ at_ms: at, leader, term }) => ({
    at, key: `term ${term}`, cells: [h("span.what", {}, `${leader} was elected in term ${term}`)],
  })));
  return h("ol.events", {}, rows.sort((one, other) => other.at - one.at).slice(0, EVENTS_SHOWN)
    .map(({ at, key, cells }) => h("li", { key }, h("time.faint", {}, clock(origin + at)), cells)));
}

/** @param {State} known */
function timeline(known) {
  const { now_ms: now, members, faults, load } = known;
  const interval = (/** @type {Time} */ time) =>
    ({ from: origin + time.from_ms, to: origin + Math.min(time.to_ms, now) });
  const roles = members.map(({ name, periods }) =>
    ({ name, periods: periods.map((period) => ({ role: period.role, ...interval(period) })) }));
  const marks = faults.map((fault) => ({ ...interval(fault), label: title(fault) }));
  const from = origin + Math.max(now - SPAN_MAX_MS, 0);
  const span = { from, to: Math.max(origin + now, from + SPAN_MIN_MS) };
  const width = document.querySelector(".lanes")?.clientWidth || innerWidth - 80;
  return h("section.card", { id: "timeline" },
    h("header", {}, h("h2", {}, "Leadership"),
      h("ul.legend", {},
        Object.entries(LEGEND).map(([role, name]) => h("li", { class: role }, name))),
      load.running && h("span.faint.small", { id: "load" }, counted(load.writes, "write")),
      !known.is_scheduled && h("button", {
        class: !load.running && "primary",
        onclick: command("POST", "load", { running: !load.running }),
      }, load.running ? "Stop the load" : "Start a load")),
    lanes(roles, marks, span, width),
    events(known));
}

const root = /** @type {HTMLElement} */ (document.getElementById("app"));

mount(() => {
  const leader = outage ? null : state?.leader;
  const verdict = leader ? `${leader} leads in term ${state?.elections.at(-1)?.term}` : "no leader";
  patch(root, [
    h("header.top", {},
      h("h1.brand", {},
        h("img", { src: "api/admin/console/icon.svg", alt: "", width: 22, height: 22 }),
        state?.system === "etcd" ? "raft-node lab, with etcd" : "raft-node lab"),
      h("code", {}, state?.members.map(({ endpoint }) => endpoint).join(",")),
      h("span.state", { id: "verdict", class: leader ? "good" : "bad", role: "status" }, verdict)),
    h("main", {}, state
      ? [problem(outage), h("div.stack", {},
        !state.is_scheduled && controls(state), application(observed), timeline(state))]
      : pending(outage)),
  ]);
});

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

// By itself, because the judge of a long run is slow. The loop below reports a lab that has gone.
(async () => {
  for (;;) {
    observed = await call("GET", "application").catch(() => observed);
    await sleep(APPLICATION_POLL_MS);
  }
})();

for (;;) {
  try {
    const fresh = /** @type {State} */ (await call("GET", "state"));
    if (!state || outage) origin = Date.now() - fresh.now_ms;
    [state, outage] = [fresh, ""];
  } catch {
    outage = "the lab does not answer";
  }
  redraw();
  await sleep(POLL_MS);
}
