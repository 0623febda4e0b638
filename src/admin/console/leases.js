// The view of leases, and of the locks and elections that are built on them.
//
// A lock or an election is a queue of keys `<name>/<lease in hex>`, each attached to that lease.
// The key that was created first belongs to the holder.

import { label, prefixed, within } from "./lib/bytes.js";
import { h } from "./lib/dom.js";
import { revision } from "./lib/feed.js";
import { counted, duration, grouped } from "./lib/format.js";
import { call, leaseName, login, range } from "./lib/gateway.js";
import { Query } from "./lib/query.js";
import { href } from "./lib/router.js";
import { pending, problem } from "./lib/widgets.js";

/** @import { Bytes } from "./lib/bytes.js" */
/** @import { KeyValue } from "./lib/gateway.js" */
/** @import { Params } from "./lib/router.js" */
/** @import { Access } from "./lib/session.js" */
/**
 * @typedef {object} Lease
 * @property {bigint} id
 * @property {number} grantedMs
 * @property {number} endsAt by `performance.now()`, unless it is renewed
 * @property {number} readAt
 * @property {string} revision the store's, when `keys` were read
 * @property {Bytes[]} keys
 */
/** @typedef {{name: Bytes, places: KeyValue[], count: number}} Queue */
/**
 * @typedef {object} State
 * @property {bigint[]} ids of all leases
 * @property {Map<bigint, Lease>} leases those of the page
 * @property {Queue[]} queues
 * @property {string} revision
 */

const PAGE_LEASES = 100;
const POLL_MS = 2000;
/** Each lease takes a call. While the store is idle, a poll reads this many again, */
const POLL_LEASES = 4;
/** and those that were last read this share of their time ago. */
const STALE_SHARE = 0.5;
/** A user who may not list leases sees those of this many keys in each permitted range. */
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
  // Listing its keys needs the permission for all of them.
  const { TTL = 0, grantedTTL = 0, keys = [] } = await read(true)
    .catch((error) => (may.isAdmin ? Promise.reject(error) : read(false)));
  const readAt = performance.now();
  return {
    id, readAt, revision: at, keys: keys.map(atob).sort(),
    grantedMs: Number(grantedTTL) * 1000,
    // The member rounds down.
    endsAt: readAt + Number(TTL) * 1000 + 999,
  };
}

/**
 * The name of the lock or election in which `key` is a place, with its slash.
 * @param {Bytes} key
 * @param {bigint} lease
 */
function queueOf(key, lease) {
  const end = lease.toString(16);
  return key.endsWith(`/${end}`) ? [key.slice(0, -end.length)] : [];
}

/**
 * @param {Bytes} name
 * @param {Access} may
 * @returns {Promise<Queue>}
 */
async function loadQueue(name, may) {
  const options = { sort_target: "CREATE", sort_order: "ASCEND", limit: PLACES_SHOWN };
  const [span] = within(may.reads, prefixed(name));
  const { kvs, count } = await range(span, options);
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
  // Clients renew a lease after a third of its time, so short ones are out of date first.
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
    .flatMap(({ id, keys }) => keys.flatMap((key) => queueOf(key, id))));
  const queues = isIdle ? old.queues
    : await Promise.all([...names].sort().map((name) => loadQueue(name, may)));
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

/**
 * @param {Lease} lease
 * @param {number} keysMax
 */
function leaseRow(lease, keysMax) {
  const [name, left, { keys, grantedMs }] = [leaseName(lease.id), remaining(lease), lease];
  const link = href("leases", { id: name });
  return h("tr", { key: name },
    h("td.mono", {}, h("a", { href: link }, name)),
    h("td.left", {},
      h("progress", { max: grantedMs || 1, value: Math.round(left), "aria-hidden": "true" }),
      duration(left), h("span.faint", {}, ` of ${duration(grantedMs)}`)),
    h("td.attached", {}, keys.slice(0, keysMax).map(keyLink),
      keys.length === 0 && h("span.faint", {}, "–"),
      keys.length > keysMax && h("a", { href: link }, `${grouped(keys.length - keysMax)} more`)));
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
  const subject = JSON.stringify([login.name, params]);
  const known = state.read(subject, Math.floor(performance.now() / POLL_MS),
    () => load(may, params, state.value));
  if (!known) return pending(state.error);
  const shown = pageOf(known.ids, params).flatMap((id) => known.leases.get(id) ?? []);
  const scope = params.id ? "this lease" : known.ids.length > PAGE_LEASES && "these leases";
  return h("div.stack", {},
    h("h1.unseen", {}, "Leases and locks"),
    problem(state.error),
    h("section.stack.close", { id: "locks" },
      h("h2", {}, "Locks and elections", scope && ` of ${scope}`),
      known.queues.length === 0
        ? h("p.empty.hint", {}, "No client holds a lock. Try ", h("code", {}, "etcdctl lock demo"))
        : h("div.cards.fill", {}, known.queues.map((queue) => queueCard(queue, known.leases)))),
    h("section.card", { id: "leases" },
      h("header", {}, h("h2", {}, "Leases"), pager(known.ids.length, params)),
      shown.length === 0
        ? h("p.empty", {}, params.id ? "This lease has ended." : "There are no leases.")
        : h("table", {},
          h("thead", {}, h("tr", {}, ["Id", "Remaining", "Keys"].map((name) => h("th", {}, name)))),
          h("tbody", {}, shown.map((lease) => leaseRow(lease, params.id ? 1000 : KEYS_SHOWN))))));
}
