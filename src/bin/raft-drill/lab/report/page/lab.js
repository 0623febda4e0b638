// The lab's page: the user's application, the timeline, and a button for each fault.

import { act, h, mount, patch, redraw } from "../../../../../api/admin/console/lib/dom.js";
import { counted, reason } from "../../../../../api/admin/console/lib/format.js";
import { choice, pending, problem } from "../../../../../api/admin/console/lib/widgets.js";
import { application } from "./application.js";
import { timeline, words } from "./timeline.js";

/** @import { Application } from "./application.js" */
/** @import { Fault, Kind, State } from "./timeline.js" */

const [POLL_MS, APPLICATION_POLL_MS] = [200, 500];
/** The lab knows of two leaders only after both probes have answered again. */
const PROBE_LAG_MS = 1500;
const GROUPS = {
  instances: "Your application's instances", members: "Members", network: "Between members",
  clients: "Between client and member", protocol: "Protocol",
};
const DURATIONS = { "2 s": 2000, "5 s": 5000, "30 s": 30000 };
/** The default duration of a fault. The user's choice applies only to faults with this default. */
const USUAL_MS = 5000;

/** @type {State | null} */
let state = null;
/** @type {Application} */
let observed = { instances: [], findings: [], faults: [], blind_spot: null };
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

/**
 * Converts the selected target to the `target` field of a request for a fault of this `kind`.
 * @param {Kind} kind
 */
function aim(kind) {
  if (kind.global || target === "default") return undefined;
  if (kind.group !== "instances") return target;
  const instance = state?.instances.find(({ name }) => name === target);
  return target === "follower" ? "standby" : instance?.number ?? target;
}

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
      target: aim(kind),
      duration_ms: kind.duration_ms === USUAL_MS ? DURATIONS[duration] : undefined,
    }),
  }, words(kind.name));
}

/** @param {State} state */
function controls({ members, instances, kinds, faults }) {
  const active = faults.filter(({ ended }) => !ended);
  const offered = (/** @type {string} */ group) => kinds.filter((kind) => kind.group === group);
  const named = [...members, ...offered("instances").length > 0 ? instances : []];
  const targets = ["default", "leader", "follower", ...named.map(({ name }) => name)];
  const groups = Object.entries(GROUPS).filter(([group]) => offered(group).length > 0);
  const durations = /** @type {(keyof DURATIONS)[]} */ (Object.keys(DURATIONS));
  return h("section.card", {},
    h("header", {}, h("h2", {}, "Faults"),
      h("span.faint.small", {}, "Target"),
      choice("Target", targets, target, (name) => { target = name; redraw(); }),
      h("span.faint.small", {}, "Duration"),
      choice("Duration", durations, duration, (name) => { duration = name; redraw(); }),
      h("button", { disabled: active.length === 0, onclick: command("DELETE", "faults") }, "Heal")),
    h("div.groups", {}, groups.map(([group, name]) => h("div", {},
      h("h3", {}, name),
      h("div.buttons", {}, offered(group).map((kind) => button(kind, active)))))),
    h("p.faint.small", { id: "help" },
      help || "Each fault ends by itself. Most are aimed at the leader by default."),
    problem(refusal));
}

/** @param {State} state */
const loadControls = ({ load, members, is_scheduled: isScheduled }) => [
  load.running && h("span.faint.small", { id: "load" }, counted(load.writes, "write")),
  !isScheduled && members.length > 0 && h("button", {
    class: !load.running && "primary",
    onclick: command("POST", "load", { running: !load.running }),
  }, load.running ? "Stop the load" : "Start a load"),
];

/** The state in the page's header. Two leaders of the application outrank the cluster's state. */
function headline() {
  if (outage || !state) return { text: "no leader" };
  const { now_ms: now, instances, members, leader, elections } = state;
  const rivals = instances.filter(({ periods }) => periods.some((period) =>
    period.state === "two-leaders" && period.to_ms + PROBE_LAG_MS > now));
  if (rivals.length > 1) {
    return { text: `${rivals.map(({ name }) => name).join(" and ")} lead`, isSplit: true };
  }
  if (members.length === 0) return { text: "running", isGood: true };
  if (!leader) return { text: "no leader" };
  return { text: `${leader} leads in term ${elections.at(-1)?.term}`, isGood: true };
}

const root = /** @type {HTMLElement} */ (document.getElementById("app"));

mount(() => {
  const { text, isGood, isSplit } = headline();
  patch(root, [
    h("header.top", { class: isSplit && "bad" },
      h("h1.brand", {},
        h("img", { src: "api/admin/console/icon.svg", alt: "", width: 22, height: 22 }),
        state?.system === "etcd" ? "raft-node lab, with etcd" : "raft-node lab"),
      h("code", {}, state?.members.map(({ endpoint }) => endpoint).join(",")),
      h("span.state", { id: "verdict", class: isGood ? "good" : "bad", role: "status" }, text)),
    h("main", {}, state
      ? [problem(outage), h("div.stack", {},
        application(observed, state.members.length > 0),
        timeline(state, observed.faults, origin, loadControls(state)),
        !state.is_scheduled && controls(state))]
      : pending(outage)),
  ]);
});

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

// Poll the application in a separate loop, because evaluating a long run is slow. Ignore errors
// here: the loop below reports an unreachable lab.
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
