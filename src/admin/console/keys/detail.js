// One key: its value, its revisions and lease, and its earlier versions.

import { covers, label, only } from "../lib/bytes.js";
import { act, h, redraw } from "../lib/dom.js";
import { revision } from "../lib/feed.js";
import { grouped, size } from "../lib/format.js";
import { CallError, Code, leaseName, login, range } from "../lib/gateway.js";
import { Query } from "../lib/query.js";
import { href } from "../lib/router.js";
import { choice, facts, pending, problem } from "../lib/widgets.js";
import { diff } from "./diff.js";
import { deleteKey, edit, editor } from "./editor.js";
import { formatsOf, formatted, valueBox } from "./value.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Tree } from "../lib/dom.js" */
/** @import { KeyValue } from "../lib/gateway.js" */
/** @import { Access } from "../lib/session.js" */
/** @import { Format } from "./value.js" */

const VERSIONS_STEP = 5;
/** More of a value is laid out only on request. */
const SHOWN_MAX = 65536;

/** @type {Query<KeyValue[]>} The newest first. Empty if the key does not exist. */
const versions = new Query();

/** @param {Bytes} key */
const choicesFor = (key) => ({
  key,
  depth: VERSIONS_STEP,
  format: /** @type {Format | null} */ (null),
  isWhole: false,
  /** @type {Set<bigint>} The revisions whose changes are unfolded. */
  unfolded: new Set(),
});
let chosen = choicesFor("");

/** @type {WeakMap<KeyValue, Map<string, Tree>>} */
const trees = new WeakMap();

/**
 * A version never changes, and formatting a megabyte at each redraw would be felt.
 * @param {KeyValue} kv
 * @param {string} name
 * @param {() => Tree} make
 */
function once(kv, name, make) {
  const known = trees.get(kv) ?? new Map();
  if (!known.has(name)) trees.set(kv, known.set(name, make()));
  return /** @type {Tree} */ (known.get(name));
}

/**
 * Each version is found at the revision before its successor's.
 * @param {Bytes} key
 * @param {number} depth
 * @param {KeyValue[]} known versions that need not be read again
 */
async function loadVersions(key, depth, known) {
  const [head] = (await range(only(key), { keys_only: true })).kvs;
  /** @type {KeyValue[]} */
  const found = [];
  for (let at = head?.modified, version = head?.version; version && found.length <= depth;) {
    const wanted = version;
    const kv = known.find((one) => one.created === head.created && one.version === wanted)
      ?? await range(only(key), { revision: found.length > 0 ? at : 0 }).then(({ kvs }) => kvs[0],
        (error) => (error instanceof CallError && error.code === Code.OUT_OF_RANGE
          ? undefined : Promise.reject(error)));
    if (!kv) break;
    found.push(kv);
    [at, version] = [kv.modified - 1n, kv.version - 1n];
  }
  return found;
}

/** @param {KeyValue} kv */
const valueOf = (kv) => once(kv, `${chosen.format} ${chosen.isWhole}`, () => {
  if (kv.value === "") return h("p.empty", {}, "The value is empty.");
  const formats = formatsOf(kv.value);
  const format = formats.find((one) => one === chosen.format) ?? formats[0];
  const isPart = format === "Hex" && !chosen.isWhole;
  const text = formatted(isPart ? kv.value.slice(0, SHOWN_MAX) : kv.value, format);
  const isCut = !chosen.isWhole && text.length > SHOWN_MAX;
  return h("div.stack.close", {},
    h("div.buttons", {},
      choice("Format", formats, format, (one) => { chosen.format = one; redraw(); }),
      isCut && h("button.quiet", { onclick: act(() => { chosen.isWhole = true; }) },
        `Only the beginning is shown. Show all ${size(kv.value.length)}`)),
    valueBox(isCut ? text.slice(0, SHOWN_MAX) : text, format));
});

/**
 * @param {KeyValue[]} all
 * @param {number} at
 * @param {boolean} mayWrite
 */
function versionRow(all, at, mayWrite) {
  const [kv, earlier] = [all[at], all.at(at + 1)];
  const { unfolded } = chosen;
  const ontoggle = act((/** @type {ToggleEvent} */ { newState }) =>
    (newState === "open" ? unfolded.add(kv.modified) : unfolded.delete(kv.modified)));
  const isOpen = unfolded.has(kv.modified);
  return h("details.version", { key: String(kv.modified), open: isOpen, ontoggle },
    h("summary", {},
      h("span.what", {}, `Version ${grouped(kv.version)}`, at === 0 && " (current)"),
      h("span.faint", {}, `revision ${grouped(kv.modified)} · ${size(kv.value.length)}`)),
    isOpen && h("div.stack.close", {},
      once(kv, `after ${earlier?.modified}`, () => {
        if (earlier) return diff(earlier.value, kv.value);
        const [format] = formatsOf(kv.value);
        return valueBox(formatted(kv.value, format).slice(0, SHOWN_MAX), format);
      }),
      at > 0 && mayWrite && h("div", {}, h("button", {
        onclick: act(() => edit(kv.key, { base: all[0], value: kv.value })),
      }, "Restore this version…"))));
}

/**
 * @param {KeyValue[]} all one more than is shown, if there is one
 * @param {boolean} mayWrite
 */
function history(all, mayWrite) {
  const shown = all.slice(0, chosen.depth);
  const deepen = act(() => { chosen.depth += VERSIONS_STEP; });
  return h("section", {},
    h("h3", {}, "Versions"),
    h("div", {}, shown.map((_, at) => versionRow(all, at, mayWrite))),
    all.length > shown.length ? h("button.quiet", { onclick: deepen }, "Show earlier versions")
      : all[all.length - 1].version > 1n && h("p.faint.small", {}, "Earlier ones are compacted."));
}

/**
 * @param {Access} may
 * @param {Bytes} key
 * @param {string} back the URL of the list without this key
 */
export function detail(may, key, back) {
  if (chosen.key !== key) chosen = choicesFor(key);
  const all = versions.read(`${login.name} ${key}`, `${revision()} ${chosen.depth}`,
    () => loadVersions(key, chosen.depth, versions.value ?? []));
  const kv = all?.at(0);
  const mayWrite = covers(may.writes, only(key));
  const form = editor(key, () => versions.expire());
  const lease = kv?.lease ? leaseName(kv.lease) : null;
  return h("section.card.detail.stack", { key: "detail", id: "detail", "aria-label": "Key" },
    h("a.back", { href: back }, "‹ Back to the list"),
    h("header", {},
      h("h2.mono", {}, label(key, 400)),
      all && !form && mayWrite && h("div.buttons", {},
        h("button", { id: "edit", onclick: act(() => edit(key, { base: kv })) },
          kv ? "Edit" : "Create"),
        kv && h("button.risky", { onclick: () => deleteKey(kv) }, "Delete")),
      !mayWrite && h("span.faint.small", {}, "read only")),
    all ? problem(versions.error) : pending(versions.error),
    kv && facts([
      ["Size", size(kv.value.length)],
      ["Created", `rev. ${grouped(kv.created)}`],
      ["Modified", `rev. ${grouped(kv.modified)}`],
      ["Lease", lease ? h("a.mono", { href: href("leases", { id: lease }) }, lease) : "none"],
    ]),
    form ?? (kv ? valueOf(kv) : all && h("p.empty", {}, "This key does not exist.")),
    all && kv && (all.length > 1 || kv.version > 1n) && history(all, mayWrite && !form));
}
