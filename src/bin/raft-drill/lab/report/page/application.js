// The user's application on the lab's page: its processes, and the findings.

import { h } from "../../../../../api/admin/console/lib/dom.js";
import { millis } from "../../../../../api/admin/console/lib/format.js";
import { problem } from "../../../../../api/admin/console/lib/widgets.js";

/**
 * @typedef {object} Instance
 * @property {string} name
 * @property {number | null} instance the number of the instance that the process belongs to
 * @property {boolean} is_running
 * @property {Record<string, number>} connections the number of connections to each member
 * @property {Record<string, string[]>} watches for each key, the members that serve its watches
 * @property {Record<string, number>} leases the TTL of each lease, by lease id
 * @property {Record<string, boolean>} locks for each lock, whether the instance holds it
 * @property {number | null} recovery_ms
 * @property {boolean} is_absent
 * @property {boolean} has_failed
 */
/**
 * @typedef {{fails: boolean, evidence: string[]}
 *   & Record<"head" | "place" | "what" | "remedy" | "excerpt", string>} Finding
 * @typedef {{id: number} & Record<"successor" | "takeover_ms" | "downtime_ms", number | null>}
 *   Figures
 */
/**
 * @typedef {object} Application
 * @property {Instance[]} instances
 * @property {Finding[]} findings
 * @property {Figures[]} faults
 * @property {string | null} blind_spot
 * @property {string | null} [summary] what the run has proved about failovers and writes
 */

const ROWS_MAX = 6;

/**
 * @param {string} name
 * @param {string[]} rows
 */
const list = (name, rows) => rows.length > 0 && h("div", {}, h("dt", {}, name),
  rows.slice(0, ROWS_MAX).map((row) => h("dd", {}, row)),
  rows.length > ROWS_MAX && h("dd.faint", {}, `and ${rows.length - ROWS_MAX} more`));

/** @param {Instance} instance */
function recovery(instance) {
  const { is_running: isRunning, is_absent: isAbsent, recovery_ms: ms } = instance;
  if (instance.has_failed) return h("span.state.bad", {}, "failed");
  if (!isRunning) return h("span.state.warn", {}, "exited");
  if (isAbsent) return h("span.state.bad", {}, "not recovered");
  return ms !== null && h("span.state.good", {}, `recovered in ${millis(ms)}`);
}

/** @param {Instance} instance */
function card(instance) {
  const { name, instance: number, connections, watches, leases, locks } = instance;
  /** @param {string[]} members */
  const where = (members) => (members.length > 1 ? `${members.length} times` : `at ${members[0]}`);
  return h("li", { key: name },
    h("header", {},
      h("h3", {}, number ? [`Instance ${number} `, h("small", {}, name)] : name),
      recovery(instance)),
    Object.keys(connections).length === 0 && h("p.faint.small", {}, "No connection is open."),
    h("dl", {},
      list("Connections", Object.entries(connections).map(([to, count]) => `${count} to ${to}`)),
      list("Watches", Object.entries(watches).map(([key, members]) => `${key} ${where(members)}`)),
      list("Leases", Object.entries(leases).map(([id, ttl]) => `${id}, ${ttl} s`)),
      list("Locks",
        Object.entries(locks).map(([key, holds]) => `${holds ? "holds" : "waits for"} ${key}`))));
}

/** @param {Finding} finding */
const finding = ({ fails, head, place, what, remedy, evidence, excerpt }) =>
  h("li", { key: place + head.split(":")[0], class: fails ? "bad" : "warn" },
    h("h3", {}, head), h("p", {}, what), h("p.faint", {}, remedy),
    h("details", {}, h("summary", {}, place),
      evidence.map((line) => h("p", {}, line)), h("pre", {}, excerpt)));

/**
 * @param {Application} application
 * @param {boolean} hasCluster
 */
export const application = ({ instances, findings, blind_spot: blindSpot, summary }, hasCluster) =>
  h("section.card", { id: "application" },
    h("header", {}, h("h2", {}, "Your application"),
      summary && h("span.small", { id: "summary" }, summary)),
    problem(blindSpot ?? ""),
    hasCluster && instances.length === 0 && !blindSpot
      && h("p.faint", {}, "No client is connected. Start yours with the endpoints above."),
    h("ul.instances", {}, instances.map(card)),
    h("ul.charges", {}, findings.map(finding)));
