// Reads all keys of a range at one revision, page by page.

import { only } from "../lib/bytes.js";
import { saveFile } from "../lib/export.js";
import { CallError, Code, range } from "../lib/gateway.js";

/** @import { Span } from "../lib/bytes.js" */
/** @import { KeyValue } from "../lib/gateway.js" */

const PAGE_KEYS_MAX = 1024;
const PAGE_BYTES = 2 << 20;

/**
 * @param {Span} span
 * @param {bigint} revision
 * @returns {AsyncGenerator<KeyValue, undefined>}
 */
export async function* scan({ start, end }, revision) {
  // The size of values is unknown, so pages begin small.
  for (let limit = 16; ;) {
    let page;
    try {
      page = await range({ start, end }, { revision, limit });
    } catch (error) {
      const isTooLarge = error instanceof CallError && error.code === Code.RESOURCE_EXHAUSTED;
      if (!isTooLarge || limit === 1) throw error;
      limit = 1;
      continue;
    }
    yield* page.kvs;
    if (!page.more) return;
    start = only(page.kvs[page.kvs.length - 1].key).end;
    const bytes = page.kvs.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
    limit = Math.min(Math.ceil(limit * PAGE_BYTES / bytes), 4 * limit, PAGE_KEYS_MAX);
  }
}

/** @param {Span} span a range that the user may read */
export const currentRevision = async (span) =>
  (await range(only(span.start || "\0"), { count_only: true })).revision;

/**
 * Saves a file in the form of `etcdctl get -w json`.
 * @param {Span[]} spans the ranges to export; must not be empty
 */
export async function exportKeys(spans) {
  const revision = await currentRevision(spans[0]);
  // Collect the text as blobs, which the browser can keep on disk instead of in memory.
  const parts = [];
  let [text, count] = [`{"header":{"revision":${revision}},"kvs":[`, 0];
  for (const span of spans) {
    for await (const { key, value, created, modified, version, lease } of scan(span, revision)) {
      text += `${count > 0 ? "," : ""}\n{"key":"${btoa(key)}","create_revision":${created},`
        + `"mod_revision":${modified},"version":${version},"value":"${btoa(value)}",`
        + `"lease":${lease}}`;
      count += 1;
      if (text.length > PAGE_BYTES) {
        parts.push(new Blob([text]));
        text = "";
      }
    }
  }
  saveFile("json", [...parts, `${text}\n],"count":${count}}\n`]);
}
