// The view of what an administrator does: leadership, members, compaction and backups. Each is the
// call that etcdctl makes, and needs the same permission.

import { toArray } from "./lib/bytes.js";
import { act, h, redraw, typed } from "./lib/dom.js";
import {
  isReachable, leaderOf, majority, nameOf, parse, revision, urlOf,
} from "./lib/feed.js";
import { counted, grouped, reason, size } from "./lib/format.js";
import { call, stream } from "./lib/gateway.js";
import { Query } from "./lib/query.js";
import { href } from "./lib/router.js";
import { confirmChange, facts, problem } from "./lib/widgets.js";

/** @import { Cluster, Member } from "./lib/feed.js" */
/** @import { Params } from "./lib/router.js" */
/** @import { Access } from "./lib/session.js" */

/** @type {Query<{compact_revision: string}>} */
const status = new Query();
let keptText = "0";
const backup = { isRunning: false, done: 0, total: 0, note: "", error: "" };

/**
 * @param {Member} leader
 * @param {Member} heir
 */
const handOver = (leader, heir) => confirmChange({
  title: `Make ${nameOf(heir)} the leader?`,
  effects: [`${nameOf(heir)} leads instead of ${nameOf(leader)}.`,
    "Writes wait for some milliseconds."],
  verb: "Make leader",
  run: async () => {
    await call("maintenance/transfer-leadership", { targetID: heir.id });
    location.assign(href("cluster"));
  },
});

/**
 * @param {Cluster} cluster
 * @param {Member} learner
 */
function promote({ members }, learner) {
  const voters = members.filter((member) => !member.learner).length + 1;
  confirmChange({
    title: `Promote ${nameOf(learner)}?`,
    effects: [`${voters} members vote, and writes need ${majority(voters)} of them.`],
    verb: "Promote",
    run: () => call("cluster/member/promote", { ID: learner.id }),
  });
}

/**
 * @param {Cluster} cluster
 * @param {Member} member
 */
function remove(cluster, member) {
  const voters = cluster.members.filter((one) => !one.learner && one !== member);
  confirmChange({
    title: `Remove ${nameOf(member)}?`,
    effects: [
      `${nameOf(member)} leaves for good. Its data directory cannot be used again.`,
      !member.learner && `${counted(voters.length, "member votes", "members vote")}, and writes `
        + `need ${majority(voters.length)} of them. `
        + `${counted(voters.filter(isReachable).length, "answers", "answer")} now.`,
      member === leaderOf(cluster) && "Another member is elected. Writes wait for that.",
    ],
    verb: "Remove",
    destroys: true,
    run: () => call("cluster/member/remove", { ID: member.id }),
  });
}

/**
 * @param {Cluster} cluster
 * @param {Member} member
 */
function memberRow(cluster, member) {
  const leader = leaderOf(cluster);
  const [state, tone] = !isReachable(member) ? ["unreachable", "bad"]
    : member === leader ? ["leader", "good"] : [member.learner ? "learner" : "follower", "calm"];
  /** @type {(verb: string, onclick: () => void, disabled?: boolean) => ReturnType<typeof h>} */
  const button = (verb, onclick, disabled) => h("button", {
    class: verb === "Remove" && "risky", "aria-label": `${verb}: ${nameOf(member)}`,
    disabled, onclick,
  }, verb);
  // Only the leader takes this call, and only from its own console.
  const lead = () => {
    if (leader?.id === cluster.by) handOver(leader, member);
    else if (leader) location.assign(urlOf(leader) + href("actions", { heir: member.id }));
  };
  const mayLead = leader && (leader.id === cluster.by || urlOf(leader)) && state === "follower";
  return h("li", { key: member.id },
    h("b", {}, nameOf(member)),
    h("span.state", { class: tone }, state),
    h("div.buttons", {},
      member.learner ? button("Promote", () => promote(cluster, member))
        : member !== leader && button("Make leader", lead, !mayLead),
      button("Remove", () => remove(cluster, member), cluster.members.length === 1)));
}

function compaction() {
  const now = BigInt(revision());
  const known = status.read("", now, async () => parse(await (await fetch("status")).text()));
  const compacted = BigInt(known?.compact_revision ?? -1);
  const target = /^\d+$/.test(keptText) ? now - BigInt(keptText) : 0n;
  const isPossible = target > 0n && target > compacted;
  const onsubmit = act(() => confirmChange({
    title: `Compact to revision ${grouped(target)}?`,
    effects: ["Versions that were replaced or deleted by then are gone for good.",
      "Watches that are further behind end, and their clients have to read again."],
    verb: "Compact",
    destroys: true,
    run: async () => {
      await call("kv/compaction", { revision: target });
      status.expire();
    },
  }));
  return h("form.card.stack.close", { onsubmit },
    h("h2", {}, "Compaction"),
    h("p.faint", {}, "Drops earlier versions of keys, and frees their memory. Every key keeps its "
      + "current value."),
    facts([
      ["Revision", grouped(now)],
      ["Compacted to", compacted > 0n ? `revision ${grouped(compacted)}` : "never"],
    ]),
    h("div.buttons.last", {},
      h("button", { disabled: !isPossible }, "Compact"),
      h("label.check", {}, "but keep the last", h("input.short", {
        value: keptText, inputmode: "numeric", pattern: "\\d+", required: true,
        oninput: typed((text) => { keptText = text; }),
      }), "revisions")));
}

async function download() {
  Object.assign(backup, { isRunning: true, done: 0, total: 0, note: "", error: "" });
  try {
    // A browser can keep blobs on its disk.
    const parts = [];
    for await (const { blob = "", remaining_bytes: left = 0 } of stream("maintenance/snapshot")) {
      const bytes = toArray(atob(blob));
      parts.push(new Blob([bytes]));
      backup.done += bytes.length;
      backup.total = backup.done + Number(left);
    }
    const link = document.createElement("a");
    link.download = `raft-node-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.db`;
    link.href = URL.createObjectURL(new Blob(parts));
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), 60000);
    backup.note = `${link.download}, ${size(backup.done)}`;
  } catch (error) {
    backup.error = `The backup failed: ${reason(error)}`;
  }
  backup.isRunning = false;
}

const backups = () => h("section.card.stack.close", {},
  h("h2", {}, "Backup"),
  h("p.faint", {}, "All keys, leases and users at one revision: the file that ",
    h("code", {}, "etcdctl snapshot save"), " writes. A new cluster starts from it with ",
    h("code", {}, "RAFT_RESTORE"), "."),
  problem(backup.error),
  h("div.buttons.last", {},
    h("button.primary", { disabled: backup.isRunning, onclick: act(download) },
      "Download a backup"),
    backup.isRunning
      && h("progress", { max: backup.total || 1, value: backup.done, "aria-label": "Backup" }),
    h("span.faint.small", { role: "status" }, backup.note)));

/**
 * @param {Access} may
 * @param {Cluster} cluster
 * @param {Params} params `heir` is the member that another console was asked to make the leader
 */
export function actionsView(may, cluster, params) {
  const leader = leaderOf(cluster);
  const heir = cluster.members.find(({ id }) => id === params.heir);
  if (heir && leader) {
    history.replaceState(null, "", href("actions"));
    if (may.isAdmin && leader !== heir) handOver(leader, heir);
    redraw();
  }
  return h("div.stack", {},
    h("h1.unseen", {}, "Actions"),
    !may.isAdmin && h("p.notice.warn", {}, "These actions need a user with the role root."),
    h("fieldset.stack", { disabled: !may.isAdmin },
      h("section.card", {},
        h("header", {}, h("h2", {}, "Members"), leader && leader.id !== cluster.by
          && h("span.faint.small", {}, `"Make leader" opens the console of ${nameOf(leader)}.`)),
        h("ul.members", {}, cluster.members.map((member) => memberRow(cluster, member)))),
      h("div.cards", {}, compaction(), backups())));
}
