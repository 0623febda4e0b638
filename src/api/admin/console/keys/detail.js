// One key: its value, its revisions and lease, and its earlier versions.

import { covers, escaped, label, only, toArray, toText } from "../lib/bytes.js";
import { act, h, redraw } from "../lib/dom.js";
import { copyButton, saveFile } from "../lib/export.js";
import { compacted, revision } from "../lib/feed.js";
import { clock, grouped, size } from "../lib/format.js";
import { consoleCall, leaseName, login, range } from "../lib/gateway.js";
import { Query } from "../lib/query.js";
import { href } from "../lib/router.js";
import { choice, facts, pending, problem } from "../lib/widgets.js";
import { diff } from "./diff.js";
import { deleteKey, edit, editor } from "./editor.js";
import { decode, encryptionNotice, objectBox } from "./kubernetes.js";
import { compactionNotice } from "./undo.js";
import { SHOWN_MAX, formatsOf, formatted, preview, valueBox } from "./value.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Tree } from "../lib/dom.js" */
/** @import { KeyValue } from "../lib/gateway.js" */
/** @import { Params } from "../lib/router.js" */
/** @import { Access } from "../lib/session.js" */
/** @import { Format } from "./value.js" */
/**
 * A version of a key. A deletion has no `kv`.
 * @typedef {{modified: bigint, kv?: KeyValue, atMs: number | null}} Version
 */

const VERSIONS_STEP = 5;

/** @type {Query<Version[]>} The versions of the chosen key, newest first. */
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
 * Caches the tree that `make` builds for a version. A version never changes, and formatting a large
 * value at each redraw would be slow.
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
 * @param {Bytes} key
 * @param {number} depth
 * @param {Version[]} known versions that need not be read again
 */
async function loadVersions(key, depth, known) {
  /** @type {Version[]} */
  const found = [];
  for (const change of await consoleCall("changes", { key: btoa(key), limit: depth + 1 })) {
    const modified = BigInt(change.revision);
    // A version may survive although its own revision is compacted. Read such a version just before
    // the next change, or at the current revision (0) if it is the latest.
    const at = found.length > 0 ? found[found.length - 1].modified - 1n : 0n;
    const kv = change.version === "0" ? undefined
      : known.find((one) => one.modified === modified)?.kv
        ?? (await range(only(key), { revision: modified > compacted() ? modified : at })).kvs[0];
    found.push({ modified, kv, atMs: change.at_ms });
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
  const object = format === "Kubernetes" && decode(kv.value);
  const isCut = !object && !chosen.isWhole && text.length > SHOWN_MAX;
  return h("div.stack.close", {},
    encryptionNotice(kv.value),
    h("div.buttons", {},
      choice("Format", formats, format, (one) => { chosen.format = one; redraw(); }),
      isCut && h("button.quiet", { onclick: act(() => { chosen.isWhole = true; }) },
        `Only the beginning is shown. Show all ${size(kv.value.length)}`)),
    object ? objectBox(object) : valueBox(isCut ? text.slice(0, SHOWN_MAX) : text, format));
});

/**
 * @param {Version[]} all
 * @param {number} at
 * @param {((to: bigint) => string) | false} undoLink
 */
function versionRow(all, at, undoLink) {
  const [{ modified, kv, atMs }, earlier] = [all[at], all.at(at + 1)?.kv];
  const { unfolded } = chosen;
  const ontoggle = act((/** @type {ToggleEvent} */ { newState }) =>
    (newState === "open" ? unfolded.add(modified) : unfolded.delete(modified)));
  const isOpen = unfolded.has(modified);
  const notes = [atMs && `≈ ${clock(atMs)}`, `revision ${grouped(modified)}`,
    kv && size(kv.value.length)];
  return h("details.version", { key: String(modified), open: isOpen, ontoggle },
    h("summary", {},
      h("span.what", {}, kv ? `Version ${grouped(kv.version)}` : "Deleted",
        kv && at === 0 && " (current)"),
      h("span.faint", {}, notes.filter(Boolean).join(" · "))),
    isOpen && h("div.stack.close", {},
      kv ? once(kv, `after ${earlier?.modified}`,
        () => (earlier ? diff(earlier.value, kv.value) : preview(kv.value)))
        : h("p.faint", {}, "A client deleted the key, or its lease ended."),
      kv && at > 0 && undoLink && h("div.buttons", {},
        h("a.button", { href: undoLink(all[at - 1].modified - 1n) }, "Restore this version…"))));
}

/**
 * @param {Version[]} all the versions to show, plus one earlier version if it exists
 * @param {((to: bigint) => string) | false} undoLink
 */
function history(all, undoLink) {
  const shown = all.slice(0, chosen.depth);
  const deepen = act(() => { chosen.depth += VERSIONS_STEP; });
  return h("section", {},
    h("h3", {}, "Versions"),
    h("div", {}, shown.map((_, at) => versionRow(all, at, undoLink))),
    all.length > shown.length ? h("button.quiet", { onclick: deepen }, "Show earlier versions")
      : compacted() > 0n && compactionNotice(chosen.key));
}

/** @param {KeyValue} kv */
const exportButtons = ({ key, value }) => h("div.buttons.links", {},
  copyButton("Copy key", () => toText(key) ?? escaped(key)),
  copyButton("Copy value", () => toText(value) ?? escaped(value)),
  h("button.quiet", { onclick: () => saveFile("bin", [toArray(value)]) }, "Download value"));

/**
 * @param {Access} may
 * @param {Bytes} key
 * @param {Params} params
 */
export function detail(may, key, params) {
  if (chosen.key !== key) chosen = choicesFor(key);
  const all = versions.read(`${login.name} ${key}`,
    `${revision()} ${compacted()} ${chosen.depth}`,
    () => loadVersions(key, chosen.depth, versions.value ?? []));
  const kv = all?.at(0)?.kv;
  const undoLink = (/** @type {bigint} */ to) =>
    href("keys", { ...params, panel: "undo", to: String(to) });
  const mayWrite = covers(may.writes, only(key));
  const form = editor(key, () => versions.expire());
  const lease = kv?.lease ? leaseName(kv.lease) : null;
  return h("section.card.detail.stack", { key: "detail", id: "detail", "aria-label": "Key" },
    h("a.back", { href: href("keys", { ...params, key: "" }) }, "‹ Back to the list"),
    h("header", {},
      h("h2.mono", {}, label(key, 400)),
      all && !form && mayWrite && h("div.buttons", {},
        h("button", { id: "edit", onclick: act(() => edit(key, { base: kv })) },
          kv ? "Edit" : "Create"),
        all.length > 1 && h("a.button", { href: undoLink(all[0].modified - 1n) },
          kv ? "Undo…" : "Undo the deletion…"),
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
    kv && !form && exportButtons(kv),
    all && (all.length > 1 ? history(all, mayWrite && !form && undoLink)
      : kv?.version !== 1n && compacted() > 0n && compactionNotice(key)));
}
