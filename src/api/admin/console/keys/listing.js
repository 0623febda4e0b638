// Reads one page of the keys below a prefix. Keys with a further `/` are grouped into folders.
//
// A range read counts every key in its range, whatever its limit. To keep reads cheap, the listing
// skips over a large folder, and first searches a narrow range for the next entry.

import { only, prefixed, within } from "../lib/bytes.js";
import { range } from "../lib/gateway.js";

/** @import { Bytes, Span } from "../lib/bytes.js" */
/** @import { KeyValue } from "../lib/gateway.js" */
/**
 * A key with its `kv`, or a folder with its number of keys.
 * @typedef {{path: Bytes, kv?: KeyValue, keys: number}} Entry
 */
/** @typedef {{entries: Entry[], total: number, next: Bytes | null}} Page */

export const PAGE_ENTRIES = 50;

/**
 * @param {Span[]} readable
 * @param {Span} span
 */
async function count(readable, span) {
  const parts = within(readable, span).map((part) => range(part, { count_only: true }));
  return (await Promise.all(parts)).reduce((sum, part) => sum + part.count, 0);
}

/**
 * Reads up to `limit` keys from the start of `span`.
 * @param {Span[]} readable
 * @param {Span} span
 * @param {number} limit
 */
async function firstKeys(readable, span, limit) {
  /** @type {KeyValue[]} */
  const found = [];
  for (const part of within(readable, span)) {
    if (found.length === limit) break;
    found.push(...(await range(part, { keys_only: true, limit: limit - found.length })).kvs);
  }
  return found;
}

/**
 * @param {Bytes} one
 * @param {Bytes} other
 */
function sharedLength(one, other) {
  let length = 0;
  while (length < one.length && one[length] === other[length]) length += 1;
  return length;
}

/**
 * @param {Span[]} readable the keys that the user may read
 * @param {{prefix: Bytes, from: Bytes, isFlat: boolean}} place `from` is where the page begins
 * @param {() => boolean} isWanted false once nothing waits for the result
 * @returns {Promise<Page>}
 */
export async function list(readable, { prefix, from, isFlat }, isWanted) {
  /** @type {Entry[]} */
  const entries = [];
  /** @type {Entry[]} */
  const skipped = [];
  let start = from > prefix ? from : prefix;
  // Search for the next keys under the prefix `near`, and shorten it when it has no more keys.
  let [near, widening] = [prefix, 1];
  while (entries.length <= PAGE_ENTRIES && isWanted()) {
    const limit = PAGE_ENTRIES + 1;
    const kvs = await firstKeys(readable, { start, end: prefixed(near).end }, limit);
    for (const kv of kvs) {
      // A leading slash does not count as a folder separator.
      const slash = isFlat ? -1 : kv.key.indexOf("/", Math.max(prefix.length, 1));
      const [folder, last] = [kv.key.slice(0, slash + 1), entries.at(-1)];
      if (slash < 0) entries.push({ path: kv.key, kv, keys: 1 });
      else if (last?.path === folder) last.keys += 1;
      else entries.push({ path: folder, keys: 1 });
    }
    const [before, last] = [entries.at(-2), entries.at(-1)];
    if (last && kvs.length === limit) {
      if (entries.length > PAGE_ENTRIES) break;
      if (!last.kv) skipped.push(last);
      start = (last.kv ? only(last.path) : prefixed(last.path)).end;
      near = last.path.slice(0, before ? sharedLength(before.path, last.path) : prefix.length);
      widening = 1;
    } else if (near === prefix) break;
    else {
      start = prefixed(near).end;
      near = near.slice(0, Math.max(near.length - widening, prefix.length));
      widening *= 2;
    }
  }
  if (!isWanted()) throw new Error("superseded");
  await Promise.all(skipped.map(async (folder) => {
    folder.keys = await count(readable, prefixed(folder.path));
  }));
  const next = entries[PAGE_ENTRIES]?.path ?? null;
  const total = next === null && from <= prefix
    ? entries.reduce((sum, entry) => sum + entry.keys, 0) : await count(readable, prefixed(prefix));
  return { entries: entries.slice(0, PAGE_ENTRIES), total, next };
}
