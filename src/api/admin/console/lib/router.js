// Routing. The URL fragment holds the current view and its parameters: `#/keys?prefix=/app/`.

import { hex } from "./bytes.js";

/** @typedef {Record<string, import("./bytes.js").Bytes | undefined>} Params */

/** A longer parameter is truncated, because browsers limit URLs. `long` keeps its full value. */
const PARAM_BYTES_MAX = 4096;

/** @type {Map<string, string>} */
const long = new Map();

/** @param {string} bytes */
function encode(bytes) {
  let short = bytes;
  if (bytes.length > PARAM_BYTES_MAX) {
    const known = [...long].find(([, whole]) => whole === bytes);
    short = known?.[0] ?? `${bytes.slice(0, PARAM_BYTES_MAX)}~${long.size}`;
    long.set(short, bytes);
  }
  return short.replace(/[^\w/.~:@-]/g, (byte) => `%${hex(byte)}`);
}

/** @param {string} text */
function decode(text) {
  const bytes = text.replace(/%([0-9a-f]{2})/gi,
    (_, digits) => String.fromCharCode(parseInt(digits, 16)));
  return long.get(bytes) ?? bytes;
}

/**
 * @param {string} view
 * @param {Params} params
 */
export function href(view, params = {}) {
  const query = Object.entries(params)
    .flatMap(([name, value]) => (value ? [`${name}=${encode(value)}`] : []));
  return `#/${view}${query.length > 0 ? "?" : ""}${query.join("&")}`;
}

/** @returns {{view: string, params: Params}} */
export function route() {
  const [, view = "", query = ""] = /^#\/(\w*)\??(.*)$/.exec(location.hash) ?? [];
  const pairs = [...query.matchAll(/(\w+)=([^&]*)/g)];
  return { view, params: Object.fromEntries(pairs.map(([, name, text]) => [name, decode(text)])) };
}
