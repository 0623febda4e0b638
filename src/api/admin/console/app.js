// The frame of the console: navigation, the state of the cluster in one line, and the current view.

import { actionsView } from "./actions.js";
import { adviceCards } from "./advice.js";
import { clusterView } from "./cluster/view.js";
import { hasUnsavedDraft } from "./keys/editor.js";
import { keysView } from "./keys/view.js";
import { leasesView } from "./leases.js";
import { h, mount, patch, redraw } from "./lib/dom.js";
import {
  feed, follow, hasLeader, isReachable, leaderOf, majority, nameOf, ownName, urlOf,
} from "./lib/feed.js";
import { grouped } from "./lib/format.js";
import { href, route } from "./lib/router.js";
import { userMenu, withAccess } from "./lib/session.js";
import { pending } from "./lib/widgets.js";
import { usersView } from "./users.js";

/** @import { Cluster } from "./lib/feed.js" */
/** @import { Params } from "./lib/router.js" */
/**
 * @typedef {object} View
 * @property {string} name
 * @property {string} title
 * @property {(cluster: Cluster, params: Params) => import("./lib/dom.js").Tree} draw
 */

/** @type {View[]} */
const VIEWS = [
  { name: "cluster", title: "Cluster", draw: clusterView },
  { name: "keys", title: "Keys", draw: (_, params) => withAccess((may) => keysView(may, params)) },
  {
    name: "leases",
    title: "Leases",
    draw: (_, params) => withAccess((may) => leasesView(may, params)),
  },
  { name: "users", title: "Users", draw: () => withAccess(usersView) },
  {
    name: "actions",
    title: "Actions",
    draw: (cluster) => withAccess((may) => actionsView(may, cluster)),
  },
];

/**
 * @param {Cluster | null} cluster
 * @returns {[words: string, tone: string]}
 */
function verdict(cluster) {
  if (!cluster) return ["connecting", "warn"];
  if (feed.isLost) return [`${ownName(cluster)} does not answer`, "bad"];
  const { members, alarms } = cluster;
  const leader = leaderOf(cluster);
  if (!leader?.report) {
    const voters = members.filter((member) => !member.learner);
    const reachable = voters.filter(isReachable).length;
    const own = ownName(cluster);
    if (reachable >= majority(voters.length)) {
      return hasLeader() ? [`${own} gets no report of a leader`, "warn"]
        : [`${own} knows no leader`, "bad"];
    }
    return [`${own} has no quorum: ${reachable} of ${voters.length} voters reachable`, "bad"];
  }
  const leads = `${nameOf(leader)} leads in term ${grouped(leader.report.term)}`;
  const silent = members.filter((member) => !isReachable(member));
  const state = silent.every(({ stopped }) => stopped) ? "stopped" : "unreachable";
  if (alarms.length > 0) return [`${leads}; alarm ${[...new Set(alarms)].join(", ")}`, "bad"];
  if (silent.length > 0) {
    return [`${leads}; ${silent.length} of ${members.length} ${state}`, "warn"];
  }
  return [leads, cluster.advice.length > 0 ? "warn" : "good"];
}

/**
 * @param {Cluster} cluster
 * @param {View} view
 */
function warning(cluster, view) {
  const { isLost, fallback } = feed;
  const own = ownName(cluster);
  if (isLost) {
    return h("p.notice.bad", {}, `The connection to ${own} is lost. This is its last state. `,
      fallback && ["Copy what you have not saved, and ",
        h("a", { href: urlOf(fallback) + location.hash }, `continue at ${nameOf(fallback)}`), "."]);
  }
  return view.name !== "cluster" && !hasLeader() && h("p.notice.bad", {},
    `Without a leader, nothing can be written at ${own}, and its data may be out of date.`);
}

const root = /** @type {HTMLElement} */ (document.getElementById("app"));

mount(() => {
  const { view: name, params } = route();
  const view = VIEWS.find((one) => one.name === name) ?? VIEWS[0];
  const { cluster } = feed;
  const [words, tone] = verdict(cluster);
  // Omit the cluster's state from the title of a hidden tab, which receives no updates.
  const title = [view.title, ...document.hidden ? [] : [words], "raft-node"].join(" – ");
  if (document.title !== title) document.title = title;
  patch(root, [
    h("header.top", {},
      h("a.brand", { href: href("cluster") },
        h("img", { src: "console/icon.svg", alt: "", width: 22, height: 22 }), "raft-node"),
      h("nav", { "aria-label": "Views" }, VIEWS.map((one) =>
        h("a", { href: href(one.name), "aria-current": one === view && "page" }, one.title))),
      h("span.state", { id: "verdict", class: tone, role: "status" }, words),
      userMenu()),
    h("main", {},
      cluster && !feed.isLost && adviceCards(cluster.advice, view.name === "cluster"),
      cluster && warning(cluster, view),
      h("div", { key: view.name }, cluster ? view.draw(cluster, params) : pending(""))),
  ]);
});

addEventListener("hashchange", () => {
  scrollTo(0, 0);
  redraw();
});
document.addEventListener("visibilitychange", redraw);
addEventListener("resize", redraw);
void follow(() => !hasUnsavedDraft());
