// Returns keys to an earlier revision, by new writes. History stays, and watches see ordinary
// events. Each write applies only if its key is still as the plan found it.
//
// A key that already has its earlier value and lease is skipped. So after an interrupted undo, a
// new plan for the same revision contains only the remaining keys.
//
// `raft-node archive undo` has the same rules, in `cli/archive/undo/plan.rs`, and `cases.json`
// there tests both.

import { covers, only } from "../lib/bytes.js";
import { reason } from "../lib/format.js";
import { call, consoleCall, isAt } from "../lib/gateway.js";
import { currentRevision, scan } from "./scan.js";

/** @import { Bytes, Span } from "../lib/bytes.js" */
/** @import { KeyValue } from "../lib/gateway.js" */
/**
 * @typedef {object} Change
 * @property {Bytes} key
 * @property {KeyValue} [earlier] none if the key did not exist
 * @property {KeyValue} [current]
 * @property {string} [skipped] the reason why the key is not written
 * @property {boolean} [isDone]
 */
/**
 * @typedef {object} Plan
 * @property {Change[]} changes
 * @property {boolean} isPartial whether more keys are to be written than one plan holds
 * @property {number} unlisted the number of skipped keys that did not fit into the plan
 * @property {bigint} readAt
 */
/**
 * @typedef {object} Scope
 * @property {boolean} deletes whether keys that were created since are to be changed
 * @property {boolean} includesLeased whether keys of live leases are to be changed
 * @property {Span[]} writes the ranges that the user may write
 */

/** The size limits of one plan, which is held in the browser's memory. */
const [PLAN_KEYS_MAX, PLAN_BYTES_MAX] = [100000, 256 << 20];
const [BATCH_KEYS_MAX, BATCH_BYTES_MAX] = [64, 512 << 10];
const LEASED = "it belongs to a live lease, as a lock or a leader key does";
const LEASE_ENDED = "its lease has ended";
const LOCK_RELEASED = "it is a released lock";
const CREATED_AGAIN = "it was created again";
const CHANGED = "it was changed meanwhile";
/**
 * Errors after which a batch is split and retried. They mean that nothing was written, and may be
 * caused by a single key or by the size of the batch.
 */
const REFUSAL = /lease not found|permission denied|too many operations|too large|larger than/;

/** @param {Change} change */
const bytesOf = ({ key, earlier }) => 2 * key.length + (earlier?.value.length ?? 0);

/**
 * @param {Span} span
 * @param {bigint} revision
 * @param {bigint} readAt the current revision
 * @param {() => boolean} isWanted
 * @returns {AsyncGenerator<Change>}
 */
async function* pairs(span, revision, readAt, isWanted) {
  const [olds, news] = [scan(span, revision), scan(span, readAt)];
  let [old, fresh] = [(await olds.next()).value, (await news.next()).value];
  for (let first; (first = !old || (fresh && fresh.key < old.key) ? fresh : old) && isWanted();) {
    const { key } = first;
    const [earlier, current] = [old, fresh].map((kv) => (kv?.key === key ? kv : undefined));
    yield { key, earlier, current };
    if (earlier) old = (await olds.next()).value;
    if (current) fresh = (await news.next()).value;
  }
}

/**
 * Returns the reason to skip a key, "" if the key should be written, or undefined if the undo does
 * not affect the key. Assumes that the key's earlier lease is still alive.
 * @param {Change} change
 * @param {Scope} scope
 */
export function objection({ key, earlier, current }, { deletes, includesLeased, writes }) {
  if (earlier?.value === current?.value && earlier?.lease === current?.lease) return undefined;
  if (!deletes && current && earlier?.created !== current.created) {
    return earlier && CREATED_AGAIN;
  }
  // Never recreate a released lock or election key: its owner would not know that it holds it
  // again.
  if (!current && earlier?.lease && key.endsWith(`/${earlier.lease.toString(16)}`)) {
    return LOCK_RELEASED;
  }
  // By default, skip a key that has or had a lease: the lease's owner would not notice the undo.
  if ((current?.lease || earlier?.lease) && !includesLeased) return LEASED;
  return covers(writes, only(key)) ? "" : "you may not write it";
}

/**
 * Plans the undo of `span` to `revision`. Skipped keys have a separate size limit, so that they
 * cannot fill the plan and keep a repeated undo from making progress.
 * @param {Span} span
 * @param {bigint} revision
 * @param {Scope} scope
 * @param {() => boolean} isWanted false once nothing waits for the result
 * @returns {Promise<Plan>}
 */
export async function plan(span, revision, scope, isWanted) {
  const readAt = await currentRevision(span);
  /** @type {Plan} */
  const made = { changes: [], isPartial: false, unlisted: 0, readAt };
  const isAlive = new Map([[0n, true]]);
  const [written, skipped] = [{ keys: 0, bytes: 0 }, { keys: 0, bytes: 0 }];
  for await (let change of pairs(span, revision, readAt, isWanted)) {
    const why = objection(change, scope);
    if (why === undefined) continue;
    const lease = change.earlier?.lease ?? 0n;
    if (!isAlive.has(lease)) {
      isAlive.set(lease, (await call("lease/timetolive", { ID: lease })).TTL !== "-1");
    }
    change = isAlive.get(lease) ? { ...change, skipped: why }
      : { key: change.key, skipped: LEASE_ENDED };
    const held = change.skipped ? skipped : written;
    if (held.keys < PLAN_KEYS_MAX && held.bytes <= PLAN_BYTES_MAX) {
      made.changes.push(change);
      held.keys += 1;
      held.bytes += bytesOf(change) + (change.current?.value.length ?? 0);
    } else if (change.skipped) made.unlisted += 1;
    else return { ...made, isPartial: true };
  }
  return made;
}

/**
 * Writes a batch with one nested transaction per key, so that a conflict affects only that key.
 * @param {Change[]} batch
 * @returns {Promise<void>}
 */
async function write(batch) {
  const success = batch.map(({ key, earlier, current }) => ({
    request_txn: {
      compare: [isAt(key, current?.modified ?? 0n)],
      success: [earlier
        ? { request_put: { key: btoa(key), value: btoa(earlier.value), lease: earlier.lease } }
        : { request_delete_range: { key: btoa(key) } }],
    },
  }));
  try {
    const { responses } = await call("kv/txn", { success });
    for (const [at, change] of batch.entries()) {
      if (responses[at].response_txn.succeeded) change.isDone = true;
      else change.skipped = CHANGED;
    }
  } catch (error) {
    const why = reason(error);
    if (!REFUSAL.test(why)) throw error;
    if (batch.length === 1) batch[0].skipped = why.includes("lease") ? LEASE_ENDED : why;
    else {
      await write(batch.slice(0, batch.length >> 1));
      await write(batch.slice(batch.length >> 1));
    }
  }
}

/**
 * Skips the keys that were absent at `readAt`, but have been written since. A transaction's
 * comparison cannot detect such a write if the key was deleted again.
 * @param {Change[]} batch in the order of the keys
 * @param {bigint} readAt
 */
async function skipRewritten(batch, readAt) {
  const absent = batch.filter(({ current }) => !current);
  if (absent.length === 0) return;
  const [start, { end }] = [absent[0].key, only(absent[absent.length - 1].key)];
  const { total } = await consoleCall("usage", { key: btoa(start), range_end: btoa(end) });
  if (BigInt(total.modified) <= readAt) return;
  for (const change of absent) {
    const [last] = await consoleCall("changes", { key: btoa(change.key), limit: 1 });
    if (last && BigInt(last.revision) > readAt) change.skipped = CHANGED;
  }
}

/**
 * Marks each change as done or skipped.
 * @param {Plan} plan
 */
export async function apply({ changes, readAt }) {
  const due = changes.filter(({ skipped }) => !skipped);
  for (let [start, end] = [0, 0]; start < due.length; start = end) {
    const limit = Math.min(start + BATCH_KEYS_MAX, due.length);
    for (let bytes = 0; end < limit && bytes < BATCH_BYTES_MAX; end += 1) {
      bytes += bytesOf(due[end]);
    }
    const batch = due.slice(start, end);
    await skipRewritten(batch, readAt);
    await write(batch.filter(({ skipped }) => !skipped));
  }
}
