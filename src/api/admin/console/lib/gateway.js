// Calls of the JSON gateway and of `/console/api/`, with the token of the user. Both write 64-bit
// integers as strings; they become BigInts here, never Numbers.

import { LAST, only } from "./bytes.js";
import { redraw } from "./dom.js";

/** @import { Bytes, Span } from "./bytes.js" */
/**
 * @typedef {object} KeyValue
 * @property {Bytes} key
 * @property {Bytes} value
 * @property {bigint} created
 * @property {bigint} modified
 * @property {bigint} version
 * @property {bigint} lease 0 for none
 */

/** gRPC's status codes. */
export const Code = { PERMISSION_DENIED: 7, RESOURCE_EXHAUSTED: 8, UNAUTHENTICATED: 16 };

const TIMEOUT_MS = 30000;

export class CallError extends Error {
  /** @param {{code?: number, message?: string}} status */
  constructor({ code = 2, message = "unknown error" }) {
    super(message.replace(/^etcdserver: /, ""));
    this.code = code;
  }
}

/** The user's login. It lasts as long as the tab, and its token is sent only to this member. */
export const login = {
  name: sessionStorage.getItem("name") ?? "",
  token: sessionStorage.getItem("token") ?? "",
  /** Whether the user must log in, after a logout or a call without a valid token. */
  isRequired: false,
  hasExpired: false,
  /** The number of denied calls. Each denial makes the console reload the user's permissions. */
  denials: 0,
};

/**
 * @param {string} name
 * @param {string} token empty to log out
 */
export function setLogin(name, token) {
  Object.assign(login, { name, token, isRequired: token === "", hasExpired: false });
  sessionStorage.setItem("name", name);
  sessionStorage.setItem("token", token);
  redraw();
}

/**
 * @param {string} path
 * @param {object} request
 * @param {AbortSignal | null} signal
 */
async function post(path, request, signal) {
  const token = path === "v3/auth/authenticate" ? "" : login.token;
  const headers = new Headers(token ? { Authorization: token } : {});
  headers.set("Content-Type", "application/json");
  if (path.endsWith("/transfer-leadership")) headers.set("Grpc-Metadata-Forward", "true");
  const body = JSON.stringify(request, (_, value) =>
    (typeof value === "bigint" ? String(value) : value));
  const response = await fetch(path, { method: "POST", headers, body, signal })
    .catch(() => Promise.reject(new Error("the member did not answer")));
  if (response.ok) return response;
  const text = await response.text();
  if (text.startsWith("404 page")) throw new Error("this view needs RAFT_GATEWAY=true");
  // An error may be plain text instead of JSON, if it comes from a proxy or the port's own checks.
  const error = new CallError(text.startsWith("{") ? JSON.parse(text) : { message: text.trim() });
  const needsLogin = error.code === Code.UNAUTHENTICATED
    || /^(user name is empty|revision of auth store is old)/.test(error.message);
  if (needsLogin && token === login.token) {
    const hasExpired = login.hasExpired || token !== "";
    setLogin(login.name, "");
    login.hasExpired = hasExpired;
  }
  if (error.code === Code.PERMISSION_DENIED) login.denials += 1;
  throw error;
}

/**
 * @param {string} path below `/v3/`
 * @param {object} request
 * @returns {Promise<any>}
 */
export const call = async (path, request = {}) =>
  (await post(`v3/${path}`, request, AbortSignal.timeout(TIMEOUT_MS))).json();

/**
 * Calls the console's own API, for reads that etcd's API lacks (see `api/console.rs`).
 * @param {"access" | "usage" | "changes" | "revision"} name
 * @param {object} request
 * @returns {Promise<any>}
 */
export const consoleCall = async (name, request = {}) =>
  (await post(`console/api/${name}`, request, AbortSignal.timeout(TIMEOUT_MS))).json();

/**
 * The messages of a call that answers with a stream.
 * @param {string} path below `/v3/`
 * @param {object} request
 * @param {AbortSignal | null} signal
 * @returns {AsyncGenerator<any>}
 */
export async function* stream(path, request = {}, signal = null) {
  const { body } = await post(`v3/${path}`, request, signal);
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part = await reader?.read(); part?.value; part = await reader?.read()) {
    const lines = (rest + part.value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      const { result, error } = JSON.parse(line);
      if (error) throw new CallError(error);
      yield result;
    }
  }
  if (rest !== "") throw new Error("the response was cut off");
}

/**
 * Converts `span` to the `key` and `range_end` fields of a request.
 * @param {Span} span
 */
export function keysOf({ start, end }) {
  if (start !== "" && end === `${start}\0`) return { key: btoa(start) };
  return { key: btoa(start || "\0"), range_end: btoa(end === LAST ? "\0" : end) };
}

/**
 * The reverse of `keysOf`.
 * @param {{key?: string, range_end?: string}} keys
 * @returns {Span}
 */
export function spanOf({ key = "", range_end: rangeEnd = "" }) {
  const [start, end] = [atob(key), atob(rangeEnd)];
  if (end === "") return only(start);
  return { start: start === "\0" ? "" : start, end: end === "\0" ? LAST : end };
}

/**
 * The comparison that guards a write.
 * @param {Bytes} key
 * @param {bigint} modified the expected mod revision; 0 if the key must not exist
 */
export const isAt = (key, modified) =>
  ({ key: btoa(key), target: "MOD", result: "EQUAL", mod_revision: modified });

/**
 * Reads from this member's own copy, which needs no quorum. Writes are guarded by revisions, so a
 * stale read loses nothing.
 * @param {Span} span
 * @param {object} options further fields of a `RangeRequest`
 * @returns {Promise<{kvs: KeyValue[], count: number, more: boolean, revision: bigint}>}
 */
export async function range(span, options = {}) {
  const response = await call("kv/range", { ...keysOf(span), serializable: true, ...options });
  const kvs = (response.kvs ?? []).map((/** @type {Record<string, string>} */ kv) => ({
    key: atob(kv.key),
    value: atob(kv.value ?? ""),
    created: BigInt(kv.create_revision),
    modified: BigInt(kv.mod_revision),
    version: BigInt(kv.version),
    lease: BigInt(kv.lease ?? 0),
  }));
  const { count = 0, more = false, header } = response;
  return { kvs, count: Number(count), more, revision: BigInt(header.revision) };
}

/**
 * A lease's id as etcdctl prints it.
 * @param {bigint} id
 */
export const leaseName = (id) =>
  (id < 0n ? `-${(-id).toString(16).padStart(15, "0")}` : id.toString(16).padStart(16, "0"));
