// What fills the store: the sizes of the keys and folders below a prefix, and the quota.

import { within } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { feed, ownOf } from "../lib/feed.js";
import { size } from "../lib/format.js";
import { consoleCall, keysOf } from "../lib/gateway.js";

/** @import { Bytes, Span } from "../lib/bytes.js" */
/**
 * @typedef {object} Usage
 * @property {Bytes} path
 * @property {boolean} isFolder
 * @property {number} keys the number of live keys
 * @property {number} live in bytes
 * @property {number} history in bytes
 * @property {bigint} modified the revision of the last change
 */
/** @typedef {{total: Usage, children: Map<Bytes, Usage>, isComplete: boolean}} Sizes */

/** @type {Usage} */
const NOTHING = { path: "", isFolder: true, keys: 0, live: 0, history: 0, modified: 0n };

/** @type {(known: Usage, json: any) => Usage} */
const added = (known, json) => ({
  path: atob(json.path),
  isFolder: json.is_folder,
  keys: known.keys + json.keys,
  live: known.live + json.live_bytes,
  history: known.history + json.history_bytes,
  modified: BigInt(json.modified) > known.modified ? BigInt(json.modified) : known.modified,
});

/** @param {Usage} usage */
export const bytesOf = ({ live, history }) => live + history;

/**
 * Fetches the sizes of `span` and its children. The member sends at most 100 children of each
 * range, the largest first.
 * @param {Span[]} readable
 * @param {Span} span
 * @param {{prefix_bytes?: number, live_first?: boolean}} grouping
 * @returns {Promise<Sizes>}
 */
export async function measure(readable, span, grouping) {
  /** @type {Sizes} */
  const sizes = { total: NOTHING, children: new Map(), isComplete: true };
  for (const part of within(readable, span)) {
    const { total, count, largest } = await consoleCall("usage", { ...keysOf(part), ...grouping });
    sizes.total = added(sizes.total, total);
    sizes.isComplete &&= count === largest.length;
    for (const child of largest) {
      const path = atob(child.path);
      sizes.children.set(path, added(sizes.children.get(path) ?? NOTHING, child));
    }
  }
  return sizes;
}

/**
 * @param {Usage} usage
 * @param {number} whole the bytes of a full bar
 */
export function bar(usage, whole) {
  const width = (/** @type {number} */ bytes) => `${Math.min(100 * bytes / (whole || 1), 100)}%`;
  return bytesOf(usage) >= whole / 100 && h("svg.share", { "aria-hidden": "true" },
    h("rect.past", { width: width(bytesOf(usage)), height: "100%" }),
    h("rect.first", { width: width(usage.live), height: "100%" }));
}

export function quotaLine() {
  const report = feed.cluster && ownOf(feed.cluster)?.report;
  if (!report) return null;
  const { data_bytes: data, quota_bytes: quota } = report;
  return h("p.quota.faint.small", { id: "quota" },
    h("progress", { max: quota, value: data, "aria-label": "Quota" }),
    `The store holds ${size(data)}: ${Math.floor(100 * data / quota)}% of its quota of `
      + `${size(quota)}.`);
}
