// The view of leases, and of the locks and elections that are built on them.
//
// A lock or an election is a queue of keys `<name>/<lease in hex>`, each attached to that lease.
// The key that was created first belongs to the holder.

import { covers, label, only, prefixed } from "./lib/bytes.js";
import { h } from "./lib/dom.js";
import { hasLeader, revision } from "./lib/feed.js";
import { counted, duration, grouped } from "./lib/format.js";
import { call, leaseName, login, range } from "./lib/gateway.js";
import { Query } from "./lib/query.js";
import { href } from "./lib/router.js";
import { confirmChange, pending, problem } from "./lib/widgets.js";

/** @import { Bytes } from "./lib/bytes.js" */
/** @import { KeyValue } from "./lib/gateway.js" */
/** @import { Params } from "./lib/router.js" */
/** @import { Access } from "./lib/session.js" */
/**
 * @typedef {object} Lease
 * @property {bigint} id
 * @property {number} grantedMs
 * @property {number} endsAt the expiry time by `performance.now()`, unless the lease is renewed
 * @property {number} readAt
 * @property {string} revision the store's revision when `keys` was read
 * @property {Bytes[]} keys
 * @property {boolean} hasHiddenKeys the user may not read all of its keys, so `keys` is empty
 */
/** @typedef {{name: Bytes, places: KeyValue[], count: number}} Queue */
/**
 * @typedef {object} State
 * @property {bigint[]} ids the ids of all leases
 * @property {Map<bigint, Lease>} leases the leases on the current page
 * @property {Queue[]} queues
 * @property {string} revision
 */

const PAGE_LEASES = 100;
const POLL_MS = 2000;
/** While the store is idle, a poll refreshes this many leases. Each lease costs one call. */
const POLL_LEASES = 4;
/** A poll also refreshes every lease that was last read at least this fraction of its TTL ago. */
const STALE_SHARE = 0.5;
/** For a user who may not list leases, this many keys per readable range are scanned for leases. */
const SCANNED_KEYS = 5000;
const [KEYS_SHOWN, PLACES_SHOWN] = [3, 6];

/** @type {Query<State>} */
const state = new Query();

/** @param {Access} may */
async function loadIds(may) {
  /** @type {bigint[]} */
  let ids;
  if (may.isAdmin) {
    const { leases = [] } = await call("lease/leases");
    ids = leases.map((/** @type {{ID: string}} */ { ID }) => BigInt(ID));
  } else {
    const options = { keys_only: true, limit: SCANNED_KEYS };
    const parts = await Promise.all(may.reads.map((span) => range(span, options)));
    ids = [...new Set(parts.flatMap(({ kvs }) => kvs.map(({ lease }) => lease)))];
  }
  return ids.filter((id) => id !== 0n).sort((one, other) => (one < other ? -1 : 1));
}

/**
 * @param {bigint} id
 * @param {Access} may
 * @param {string} at the store's revision
 * @returns {Promise<Lease>}
 */
async function loadLease(id, may, at) {
  const read = (/** @type {boolean} */ keys) => call("lease/timetolive", { ID: id, keys });
  // Listing a lease's keys needs permission for all of them, so fall back to reading only its TTL.
  const { TTL = 0, grantedTTL = 0, keys = [], hasHiddenKeys = false } = await read(true)
    .catch(async (error) => (may.isAdmin ? Promise.reject(error)
      : { ...await read(false), hasHiddenKeys: true }));
  const readAt = performance.now();
  return {
    id, readAt, revision: at, keys: keys.map(atob).sort(), hasHiddenKeys,
    grantedMs: Number(grantedTTL) * 1000,
    // Add 999 ms, because the member rounds the TTL down to whole seconds.
    endsAt: readAt + Number(TTL) * 1000 + 999,
  };
}

/**
 * Returns `[name]` if `key` belongs to a lock or an election, else `[]`. The name ends in a slash.
 * @param {Bytes} key
 * @param {bigint} lease
 */
function queueOf(key, lease) {
  const end = lease.toString(16);
  return key.endsWith(`/${end}`) ? [key.slice(0, -end.length)] : [];
}

/**
 * @param {Bytes} name
 * @returns {Promise<Queue>}
 */
async function loadQueue(name) {
  const options = { sort_target: "CREATE", sort_order: "ASCEND", limit: PLACES_SHOWN };
  const { kvs, count } = await range(prefixed(name), options);
  return { name, places: kvs, count };
}

/**
 * @param {bigint[]} ids
 * @param {Params} params
 */
function pageOf(ids, { id, page }) {
  if (id) return ids.filter((one) => leaseName(one) === id);
  return ids.slice((Number(page) || 0) * PAGE_LEASES).slice(0, PAGE_LEASES);
}

/**
 * @param {Access} may
 * @param {Params} params
 * @param {State | undefined} old
 * @returns {Promise<State>}
 */
async function load(may, params, old) {
  const at = revision();
  const isIdle = old?.revision === at;
  const ids = isIdle && !may.isAdmin ? old.ids : await loadIds(may);
  const shown = pageOf(ids, params);
  const known = shown.flatMap((id) => old?.leases.get(id) ?? []);
  // Measure staleness relative to the TTL, because clients renew a lease after a third of its TTL.
  const staleness = (/** @type {Lease} */ lease) =>
    (performance.now() - lease.readAt) / Math.max(lease.grantedMs, 1);
  const kept = known.sort((one, other) => staleness(other) - staleness(one))
    .filter((lease, rank) => rank >= POLL_LEASES && staleness(lease) < STALE_SHARE)
    .filter((lease) => lease.revision === at);
  const leases = new Map(kept.map((lease) => [lease.id, lease]));
  const due = shown.filter((id) => !leases.has(id));
  for (const lease of await Promise.all(due.map((id) => loadLease(id, may, at)))) {
    leases.set(lease.id, lease);
  }
  const names = new Set([...leases.values()]
    .flatMap(({ id, keys }) => keys.flatMap((key) => queueOf(key, id)))
    // Skip a queue that the user can read only in part: its first visible key may not be the
    // holder.
    .filter((name) => covers(may.reads, prefixed(name))));
  const queues = await Promise.all([...names].sort().map((name) =>
    (isIdle && old.queues.find((queue) => queue.name === name)) || loadQueue(name)));
  return { ids, leases, queues, revision: at };
}

/** @param {Bytes} key */
const keyLink = (key) => h("a.mono", {
  href: href("keys", { prefix: key.slice(0, key.lastIndexOf("/") + 1), key }),
}, label(key, 80));

/** @param {Lease} lease */
const remaining = ({ endsAt, grantedMs }) =>
  Math.min(Math.max(endsAt - performance.now(), 0), grantedMs);

/**
 * @param {Queue} queue
 * @param {State["leases"]} leases
 */
function queueCard({ name, places, count }, leases) {
  const isElection = places.some(({ value }) => value !== "");
  return h("article.card.queue", { key: name },
    h("header", {},
      h("h3.mono", {}, h("a", { href: href("keys", { prefix: name }) }, label(name.slice(0, -1)))),
      h("span.tag", {}, isElection ? "election" : "lock")),
    h("ol", {}, places.map(({ key, value, lease: id }, at) => {
      const lease = leases.get(id);
      return h("li", { key },
        h("span.state", { class: at === 0 ? "good" : "calm" },
          at > 0 ? "waits" : isElection ? "leads" : "holds"),
        h("a.mono", { href: href("leases", { id: leaseName(id) }) },
          value ? label(value, 60) : leaseName(id)),
        lease && h("span.faint.small", {}, duration(remaining(lease))));
    })),
    count > places.length && h("p.faint.small", {}, `and ${grouped(count - places.length)} more`));
}

/** @param {Lease} lease */
const revoke = ({ id, keys }) => confirmChange({
  title: `Revoke lease ${leaseName(id)}?`,
  effects: [`This deletes all keys of the lease, now ${grouped(keys.length)}, with no undo.`,
    "A client that holds a lock by this lease loses the lock, and may notice that only later."],
  verb: "Revoke",
  destroys: true,
  run: async () => {
    await call("lease/revoke", { ID: id });
    state.expire();
  },
});

/**
 * @param {Lease} lease
 * @param {number} keysMax
 * @param {Access} may
 */
function leaseRow(lease, keysMax, may) {
  const mayRevoke = may.isAdmin
    || (!lease.hasHiddenKeys && lease.keys.every((key) => covers(may.writes, only(key))));
  const [name, left, { keys, grantedMs }] = [leaseName(lease.id), remaining(lease), lease];
  const link = href("leases", { id: name });
  return h("tr", { key: name },
    h("td.mono", {}, h("a", { href: link }, name)),
    h("td.left", {},
      h("progress", { max: grantedMs || 1, value: Math.round(left), "aria-hidden": "true" }),
      duration(left), h("span.faint", {}, ` of ${duration(grantedMs)}`)),
    h("td.attached", {}, keys.slice(0, keysMax).map(keyLink),
      keys.length === 0 && h("span.faint", {}, lease.hasHiddenKeys ? "not shown to you" : "–"),
      keys.length > keysMax && h("a", { href: link }, `${grouped(keys.length - keysMax)} more`)),
    h("td.end", {}, mayRevoke && h("button.quiet.risky",
      { "aria-label": `Revoke: ${name}`, onclick: () => revoke(lease) }, "Revoke")));
}

/**
 * @param {number} count
 * @param {Params} params
 */
function pager(count, { id, page }) {
  if (id) return h("a", { href: href("leases") }, "All leases");
  const at = Number(page) || 0;
  const link = (/** @type {number} */ to, /** @type {string} */ text) =>
    to >= 0 && to * PAGE_LEASES < count
      && h("a", { href: href("leases", { page: String(to) }) }, text);
  return h("div.buttons", {}, h("span.faint.small", {}, counted(count, "lease")),
    link(at - 1, "Previous"), link(at + 1, "Next"));
}

/**
 * @param {Access} may
 * @param {Params} params
 */
export function leasesView(may, params) {
  if (!hasLeader()) {
    return h("p.empty.hint", {}, "Only a leader knows how long leases last. The keys of leases "
      + "and locks are still in the ", h("a", { href: href("keys") }, "Keys view"), ".");
  }
  const subject = JSON.stringify([login.name, params]);
  const known = state.read(subject, Math.floor(performance.now() / POLL_MS),
    () => load(may, params, state.value));
  if (!known) return pending(state.error);
  const shown = pageOf(known.ids, params).flatMap((id) => known.leases.get(id) ?? []);
  const scope = params.id ? "this lease" : shown.length < known.ids.length
    && `these ${grouped(shown.length)} of ${counted(known.ids.length, "lease")}`;
  const noLocks = !may.isAdmin
    ? "No lock was found. A lock shows only if you may read its whole prefix and its leases' keys."
    : scope ? `No lock uses ${scope}. Other leases may hold locks.`
      : ["No client holds a lock of etcd's kind. Try ", h("code", {}, "etcdctl lock demo")];
  const noLeases = !may.isAdmin ? "No lease was found on the keys that you may read."
    : params.id ? "This lease does not exist."
      : scope ? "This page is empty." : "There are no leases.";
  return h("div.stack", {},
    h("h1.unseen", {}, "Leases and locks"),
    problem(state.error),
    h("section.stack.close", { id: "locks" },
      h("h2", {}, "Locks and elections", scope && ` of ${scope}`),
      known.queues.length === 0
        ? h("p.empty.hint", {}, noLocks)
        : h("div.cards.fill", {}, known.queues.map((queue) => queueCard(queue, known.leases)))),
    h("section.card", { id: "leases" },
      h("header", {}, h("h2", {}, "Leases"), pager(known.ids.length, params)),
      !may.isAdmin && h("p.faint.small", {}, `These are the leases of the first `
        + `${grouped(SCANNED_KEYS)} keys in each range that you may read.`),
      shown.length === 0
        ? h("p.empty", {}, noLeases)
        : h("table", {},
          h("thead", {}, h("tr", {}, ["Id", "Remaining", "Keys"].map((name) => h("th", {}, name)))),
          h("tbody", {}, shown.map((lease) =>
            leaseRow(lease, params.id ? 1000 : KEYS_SHOWN, may))))));
}
