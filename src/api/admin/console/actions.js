// The Actions view: leadership transfers, membership changes, compaction and backups. Each action
// makes the same call as etcdctl, and needs the same permission.

import { toArray } from "./lib/bytes.js";
import { act, h, typed } from "./lib/dom.js";
import { saveFile } from "./lib/export.js";
import {
  compacted, hasLeader, isReachable, leaderOf, majority, nameOf, ownName, revision, stateOf,
} from "./lib/feed.js";
import { counted, grouped, reason, size } from "./lib/format.js";
import { call, stream } from "./lib/gateway.js";
import { href } from "./lib/router.js";
import { confirmChange, facts, problem } from "./lib/widgets.js";

/** @import { Cluster, Member } from "./lib/feed.js" */
/** @import { Access } from "./lib/session.js" */

let keptText = "0";
const backup = { isRunning: false, done: 0, total: 0, note: "", error: "" };

/**
 * @param {Member} leader
 * @param {Member} heir
 */
const transferLeadership = (leader, heir) => confirmChange({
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
 * @param {Member[]} voters the voters after the change
 * @returns {string} a warning, or "" if a quorum of these voters is reachable
 */
function quorumLoss(cluster, voters) {
  const [answering, needed] = [voters.filter(isReachable).length, majority(voters.length)];
  return answering >= needed ? "" : `This would lose the quorum: ${ownName(cluster)} reaches `
    + `${answering} of the ${counted(voters.length, "voter")} after the change, and writes need `
    + `${needed}. First start or remove the members that are down.`;
}

/**
 * @param {Cluster} cluster
 * @param {Member} learner
 */
function promote(cluster, learner) {
  const voters = cluster.members.filter((member) => !member.learner || member === learner);
  confirmChange({
    title: `Promote ${nameOf(learner)}?`,
    effects: [`${voters.length} members vote, and writes need ${majority(voters.length)} of them.`],
    warning: quorumLoss(cluster, voters),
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
  const warning = quorumLoss(cluster, voters);
  confirmChange({
    title: `Remove ${nameOf(member)}?`,
    warning,
    effects: [
      `${nameOf(member)} leaves for good. Its data directory cannot be used again.`,
      !member.learner && `${counted(voters.length, "member votes", "members vote")}, and writes `
        + `need ${majority(voters.length)} of them. `
        + `${counted(voters.filter(isReachable).length, "answers", "answer")} now.`,
      !warning && member === leaderOf(cluster)
        && "Another member is elected. Writes wait for that.",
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
  const [state, tone] = stateOf(member, member === leader);
  /** @type {(verb: string, onclick: () => void, disabled?: boolean) => ReturnType<typeof h>} */
  const button = (verb, onclick, disabled) => h("button", {
    class: verb === "Remove" && "risky", "aria-label": `${verb}: ${nameOf(member)}`,
    disabled: disabled || !hasLeader(), onclick,
  }, verb);
  const lead = () => leader && transferLeadership(leader, member);
  const mayLead = leader && state === "follower";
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
  const oldest = compacted();
  const target = /^\d+$/.test(keptText) ? now - BigInt(keptText) : 0n;
  const isPossible = target > 0n && target > oldest && hasLeader();
  const onsubmit = act(() => confirmChange({
    title: `Compact to revision ${grouped(target)}?`,
    effects: ["Versions that were replaced or deleted by then are dropped: no undo reaches them.",
      "Watches that are further behind end, and their clients have to read again."],
    verb: "Compact",
    destroys: true,
    run: () => call("kv/compaction", { revision: target }),
  }));
  return h("form.card.stack.close", { onsubmit },
    h("h2", {}, "Compaction"),
    h("p.faint", {}, "Drops earlier versions of keys, and frees their memory. Every key keeps its "
      + "current value."),
    facts([
      ["Revision", grouped(now)],
      ["Compacted to", oldest > 0n ? `revision ${grouped(oldest)}` : "never"],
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
    // Collect the chunks as blobs, which the browser can keep on disk instead of in memory.
    const parts = [];
    for await (const { blob = "", remaining_bytes: left = 0 } of stream("maintenance/snapshot")) {
      const bytes = toArray(atob(blob));
      parts.push(new Blob([bytes]));
      backup.done += bytes.length;
      backup.total = backup.done + Number(left);
    }
    backup.note = `${saveFile("db", parts)}, ${size(backup.done)}`;
  } catch (error) {
    backup.error = `The backup failed: ${reason(error)}`;
  }
  backup.isRunning = false;
}

const backups = () => h("section.card.stack.close", {},
  h("h2", {}, "Backup"),
  h("p.faint", {}, "All keys, leases and users as this member has them: the file that ",
    h("code", {}, "etcdctl snapshot save"), " writes. A new cluster starts from it with ",
    h("code", {}, "RAFT_RESTORE"), "."),
  problem(backup.error),
  h("div.buttons.last", {},
    h("button.primary", { disabled: backup.isRunning, onclick: act(download) },
      "Download a backup"),
    backup.isRunning
      && h("progress", { max: backup.total || 1, value: backup.done, "aria-label": "Backup" }),
    h("span.faint.small", { role: "status" }, backup.note)));

/** @param {string} alarm */
const disarm = (alarm) => confirmChange({
  title: `Disarm ${alarm}?`,
  effects: [alarm === "CORRUPT"
    ? "Members whose data differs serve it again, until the next comparison finds them."
    : "If the store is still full, the next write raises the alarm again."],
  verb: "Disarm",
  destroys: alarm === "CORRUPT",
  run: async () => {
    for (const one of (await call("maintenance/alarm")).alarms ?? []) {
      if (one.alarm === alarm) await call("maintenance/alarm", { ...one, action: "DEACTIVATE" });
    }
  },
});

/** @param {Cluster} cluster */
const alarmList = ({ alarms }) => alarms.length > 0 && h("section.card.stack.close", {},
  h("h2", {}, "Alarms"),
  h("div.buttons", {}, [...new Set(alarms)].map((alarm) =>
    h("button", { disabled: !hasLeader(), onclick: () => disarm(alarm) }, `Disarm ${alarm}`))));

/**
 * @param {Access} may
 * @param {Cluster} cluster
 */
export function actionsView(may, cluster) {
  return h("div.stack", {},
    h("h1.unseen", {}, "Actions"),
    !may.isAdmin && h("p.notice.warn", {}, "These actions need a user with the role root."),
    h("fieldset.stack", { disabled: !may.isAdmin },
      alarmList(cluster),
      h("section.card", {},
        h("h2", {}, "Members"),
        h("ul.members", {}, cluster.members.map((member) => memberRow(cluster, member)))),
      h("div.cards", {}, compaction(), backups())));
}
