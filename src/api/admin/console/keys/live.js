// The panel of changes below a prefix, as they happen. Its watch carries every value to the
// browser, so it runs only while the panel can be seen.

import { label, prefixed } from "../lib/bytes.js";
import { act, h, redraw } from "../lib/dom.js";
import { clock, counted, grouped, reason, size } from "../lib/format.js";
import { keysOf, login, stream } from "../lib/gateway.js";
import { href } from "../lib/router.js";
import { problem } from "../lib/widgets.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Params } from "../lib/router.js" */
/** @typedef {{key: Bytes, revision: bigint, bytes: number | null, at: number}} Row */
/**
 * @typedef {object} State
 * @property {string} subject
 * @property {Row[]} rows the oldest first; a deletion has no `bytes`
 * @property {number} count
 * @property {bigint | null} since the revision at which the watch began
 * @property {string} error
 * @property {AbortController} watch
 */

const ROWS_MAX = 100;

/** @type {(subject: string) => State} */
const stateFor = (subject) =>
  ({ subject, rows: [], count: 0, since: null, error: "", watch: new AbortController() });
let state = stateFor("");

function reset() {
  state.watch.abort();
  state = stateFor("");
}

addEventListener("hashchange", reset);
document.addEventListener("visibilitychange", () => state.watch.abort());

/**
 * Watches `prefix`, and collects its changes. A change triggers no redraw, because the cluster feed
 * already redraws the page several times a second.
 * @param {State} own
 * @param {Bytes} prefix
 */
async function follow(own, prefix) {
  try {
    const request = { create_request: { ...keysOf(prefixed(prefix)), fragment: true } };
    for await (const response of stream("watch", request, own.watch.signal)) {
      if (response.canceled) throw new Error(response.cancel_reason ?? "its revision is compacted");
      own.since ??= BigInt(response.header.revision);
      /** @type {{type?: string, kv: Record<string, string>}[]} */
      const events = response.events ?? [];
      own.count += events.length;
      own.rows = [...own.rows, ...events.slice(-ROWS_MAX).map(({ type, kv }) => ({
        key: atob(kv.key),
        revision: BigInt(kv.mod_revision),
        bytes: type === "DELETE" ? null : atob(kv.value ?? "").length,
        at: Date.now(),
      }))].slice(-ROWS_MAX);
    }
  } catch (error) {
    if (!own.watch.signal.aborted) own.error = `The watch has ended: ${reason(error)}`;
  }
  own.watch.abort();
  redraw();
}

/** @param {Params} params */
export function livePanel(params) {
  const { prefix = "" } = params;
  const subject = JSON.stringify([login.token, prefix]);
  if (state.subject !== subject) {
    state.watch.abort();
    state = stateFor(subject);
    void follow(state, prefix);
  }
  const { rows, count, since, error, watch } = state;
  const hasEnded = watch.signal.aborted;
  return h("section.card.detail.stack", { key: "live", id: "live" },
    h("header", {},
      h("h2", {}, "Live changes", prefix && " below ", h("span.mono", {}, label(prefix))),
      h("button", { onclick: act(() => (hasEnded ? reset() : watch.abort())) },
        hasEnded ? "Start again" : "Stop"),
      h("a", { href: href("keys", { ...params, panel: "" }) }, "Close")),
    problem(error),
    since !== null && h("p.faint.small", {}, hasEnded ? "Stopped after " : "Received ",
      `${counted(count, "change")} since revision ${grouped(since)}.`,
      count > ROWS_MAX && ` The last ${ROWS_MAX} are shown.`),
    h("ol.feed", {}, rows.toReversed().map(({ key, revision, bytes, at }) => h("li", {},
      h("span.state", { class: bytes === null ? "bad" : "calm" },
        bytes === null ? "delete" : "put"),
      h("a.what.mono", { href: href("keys", { ...params, panel: "", key }) }, label(key)),
      h("span.faint.small", {}, bytes !== null && `${size(bytes)} · `,
        `rev. ${grouped(revision)} · ${clock(at)}`)))));
}
