// The view of the keys: a page of the tree on one side, and the chosen key on the other.
//
// Both are reloaded when the member's revision changes. The view uses no watch, which would send
// every value written below the prefix to the browser.

import { covers, escaped, label, prefixed, unescaped, within } from "../lib/bytes.js";
import { act, h, typed } from "../lib/dom.js";
import { compacted, revision } from "../lib/feed.js";
import { counted, grouped, reason, size } from "../lib/format.js";
import { login } from "../lib/gateway.js";
import { Query } from "../lib/query.js";
import { href } from "../lib/router.js";
import { choice, pending, problem } from "../lib/widgets.js";
import { detail } from "./detail.js";
import { deletePrefix, edit, editor, hasDraft } from "./editor.js";
import { list } from "./listing.js";
import { livePanel } from "./live.js";
import { exportKeys } from "./scan.js";
import { undoPanel } from "./undo.js";
import { bar, bytesOf, measure, quotaLine } from "./usage.js";

/** @import { Bytes, Span } from "../lib/bytes.js" */
/** @import { Tree } from "../lib/dom.js" */
/** @import { Params } from "../lib/router.js" */
/** @import { Access } from "../lib/session.js" */
/** @import { Entry, Page } from "./listing.js" */
/** @import { Sizes } from "./usage.js" */

/** The debounce delay of the search field. Each search makes the member count keys. */
const TYPING_MS = 150;

const NO_PANEL = { key: "", panel: "", to: "", keep: "", leased: "" };
const SIZES_HINT = "Keys, values and their overhead, as the quota counts them. A compaction frees "
  + "the old versions.";

/**
 * A size scan visits every version, so the pause after it is 20 times its duration.
 * @type {Query<Sizes>}
 */
const usage = new Query(20);

/** @type {Query<Page>} */
const listing = new Query();

/**
 * Maps each page's first key to the previous page's, because ranges can only be read forwards.
 * @type {Map<Bytes, Bytes>}
 */
const previous = new Map();

/**
 * The search field's state. The typed text, which may end in an incomplete escape, is kept as long
 * as it corresponds to the current prefix.
 */
let search = { text: "", prefix: "", timer: 0 };
let failure = "";
let isBusy = false;

addEventListener("hashchange", () => { failure = ""; });

/** @param {Params} params */
const go = (params) => location.assign(href("keys", params));

/** @param {Params} params */
function searchField({ prefix = "", flat, sort }) {
  if (search.timer === 0 && search.prefix !== prefix) {
    search = { text: escaped(prefix), prefix, timer: 0 };
  }
  const oninput = typed((text) => {
    clearTimeout(search.timer);
    const timer = setTimeout(() => {
      search.timer = 0;
      location.replace(href("keys", { prefix: search.prefix, flat, sort }));
    }, TYPING_MS);
    search = { text, prefix: unescaped(text), timer };
  });
  return h("input.mono", {
    id: "search", type: "search", placeholder: "Search by prefix", "aria-label": "Prefix",
    value: search.text, spellcheck: "false", autocomplete: "off", oninput,
  });
}

/** @param {Params} params */
function breadcrumbs({ prefix = "", flat, sort }) {
  const link = (/** @type {string} */ text, /** @type {Bytes} */ path) =>
    h("a", { href: href("keys", { prefix: path, flat, sort }) }, text);
  return h("nav.crumbs", { "aria-label": "Folders" }, link("All keys", ""),
    [...prefix.matchAll(/^\/[^/]*\/|[^/]*\/|[^/]+$/g)].slice(-16).map(({ 0: part, index }) =>
      link(label(part, 40), prefix.slice(0, index + part.length))));
}

/**
 * @param {Entry} entry
 * @param {Sizes | undefined} sizes
 * @param {Params} params
 */
function row({ path, kv, keys }, sizes, params) {
  const { prefix = "", key, sort } = params;
  const used = sizes?.children.get(path);
  const isFolder = !kv && (used?.isFolder ?? true);
  const name = path.slice(prefix.lastIndexOf("/") + 1);
  const link = isFolder ? { href: href("keys", { prefix: path, sort }), class: "folder" } : {
    href: href("keys", { ...params, ...NO_PANEL, key: path }),
    "aria-current": key === path && "true",
  };
  const note = keys === 0 ? "deleted" : isFolder ? counted(keys, "key")
    : `rev. ${grouped((kv ?? used)?.modified ?? 0)}`;
  return h("li", { key: path, class: keys === 0 && "deleted" }, h("a", link,
    h("span.name.mono", {}, label(name || path)),
    Boolean(kv?.lease) && h("span.tag", {}, "lease"),
    // Key the element by its text, so that a change recreates it and replays its animation.
    h("span.note", { key: note }, note),
    [used?.live, used?.history].map((bytes) =>
      h("span.size", {}, bytes ? size(bytes) : used && "–")),
    sort && sizes && used && bar(used, bytesOf(sizes.total))));
}

/**
 * @param {Page} page
 * @param {Params} params
 */
function pager({ next }, params) {
  const { from = "" } = params;
  const back = previous.get(from);
  const forward = () => {
    previous.set(next ?? "", from);
    go({ ...params, from: next ?? "" });
  };
  return (from !== "" || next !== null) && h("div.buttons.pager", {},
    h("button", { disabled: from === "", onclick: () => go({ ...params, from: back }) },
      from !== "" && back === undefined ? "First" : "Previous"),
    h("button", { disabled: next === null, onclick: forward }, "Next"));
}

/**
 * @param {Access} may
 * @param {Params} params
 * @param {Span} shown the keys of the page
 */
async function loadSizes(may, { prefix = "", flat, sort }, shown) {
  const grouping = { prefix_bytes: flat ? undefined : prefix.length, live_first: !sort };
  const all = await measure(may.reads, prefixed(prefix), grouping);
  if (shown.start === prefix && shown.end === prefixed(prefix).end) return all;
  return { ...await measure(may.reads, shown, grouping), total: all.total };
}

/**
 * @param {Access} may
 * @param {Params} params
 * @param {number} total the number of keys
 */
function prefixActions(may, params, total) {
  const { prefix = "" } = params;
  const span = prefixed(prefix);
  const [mayRead, mayWrite] = [may.reads, may.writes].map((spans) => covers(spans, span));
  /** @type {(selector: string, text: string, work: () => Promise<unknown>) => Tree} */
  const button = (selector, text, work) => h(selector, {
    disabled: isBusy,
    onclick: act(async () => {
      isBusy = true;
      failure = await work().then(() => "", reason);
      isBusy = false;
    }),
  }, text);
  const undoLastChange = async () => {
    const { modified } = (await measure(may.reads, span, { prefix_bytes: 0 })).total;
    go({ ...params, ...NO_PANEL, panel: "undo", to: String(modified > 0n ? modified - 1n : 1n) });
  };
  return h("div.buttons.links.foot", {},
    mayRead && button("button.quiet", "Live changes",
      async () => go({ ...params, ...NO_PANEL, panel: "live" })),
    mayRead && mayWrite && button("button.quiet", "Undo changes…", undoLastChange),
    total > 0 && button("button.quiet", "Export", () => exportKeys(within(may.reads, span))),
    mayRead && mayWrite && prefix !== "" && total > 0
      && button("button.quiet.risky", "Delete all", () => deletePrefix(prefix)));
}

/**
 * @param {Access} may
 * @param {Params} params
 */
function whyEmpty(may, { prefix = "", from }) {
  if (within(may.reads, prefixed(prefix)).length === 0) {
    return `Your roles do not permit you to read keys${prefix ? " with this prefix" : ""}.`;
  }
  if (from) return "This page is empty.";
  if (!covers(may.reads, prefixed(prefix))) return "There are no keys here that you may read.";
  return prefix ? "No key begins with this prefix." : "There are no keys.";
}

/**
 * @param {Access} may
 * @param {Params} params
 */
function browser(may, params) {
  const { prefix = "", from = "", flat, sort } = params;
  const place = { prefix, from, isFlat: Boolean(flat) };
  const subject = JSON.stringify([login.name, may.reads, place, sort]);
  const page = sort ? undefined
    : listing.read(subject, revision(), (isWanted) => list(may.reads, place, isWanted));
  const shown = { start: from || prefix, end: page?.next ?? prefixed(prefix).end };
  const sizes = !sort && !page ? undefined : usage.read(subject,
    `${revision()} ${compacted()} ${shown.end}`, () => loadSizes(may, params, shown));
  const largest = [...sizes?.children.values() ?? []].sort((a, b) => bytesOf(b) - bytesOf(a));
  const live = new Set(page?.entries.map(({ path }) => path));
  const entries = sort ? sizes && largest : page
    && [...page.entries, ...largest.filter(({ keys, path }) => keys === 0 && !live.has(path))];
  const total = page?.total ?? sizes?.total.keys ?? 0;
  const error = failure || (sort ? "" : listing.error) || usage.error;
  const column = (/** @type {string} */ name, /** @type {number | undefined} */ bytes) =>
    h("span.size", {}, name, h("b", {}, bytes === undefined ? "…" : size(bytes)));
  return h("section.card.browser", { id: "keys", "aria-label": "Keys" },
    h("header", {}, breadcrumbs(params),
      entries && h("span.faint.small", { id: "total" }, counted(total, "key"),
        !covers(may.reads, prefixed(prefix)) && " that you may read"),
      Boolean(entries?.length) && h("span.sums", { title: SIZES_HINT },
        column("Live", sizes?.total.live), column("Old versions", sizes?.total.history))),
    entries ? problem(error) : pending(error),
    entries && (entries.length === 0 ? h("p.empty", {}, whyEmpty(may, params))
      : h("ul.entries", { key: `${prefix} ${from}` },
        entries.map((entry) => row(entry, sizes, params)))),
    sizes?.isComplete === false && h("p.faint.small.foot", {},
      sort ? "Only the largest entries are listed." : "Not all deleted keys are listed."),
    page && pager(page, params),
    entries && prefixActions(may, params, total));
}

/**
 * @param {Access} may
 * @param {Params} params
 */
export function keysView(may, params) {
  const { prefix = "", key = "", flat, sort } = params;
  const panel = params.panel === "undo" ? undoPanel(may, params)
    : params.panel === "live" && livePanel(params);
  const form = key === "" && editor("", (created) => {
    listing.expire();
    go({ prefix: created.slice(0, created.lastIndexOf("/") + 1), flat, key: created });
  });
  const create = act(() => {
    if (!hasDraft("")) edit("", { name: prefix });
    go({ ...params, ...NO_PANEL });
  });
  return h("div.keys", { class: Boolean(key || form || panel) && "has-key" },
    h("h1.unseen", {}, "Keys"),
    h("div.toolbar", {},
      searchField(params),
      choice("Layout", ["Tree", "Flat"], flat ? "Flat" : "Tree",
        (layout) => go({ prefix, key, sort, flat: layout === "Flat" ? "1" : "" })),
      choice("Order", ["By name", "By size"], sort ? "By size" : "By name",
        (order) => go({ prefix, key, flat, sort: order === "By size" ? "size" : "" })),
      may.writes.length > 0 && h("button.primary", { onclick: create }, "New key")),
    h("div.stack.close.side", {}, browser(may, params), quotaLine()),
    panel || (key !== "" ? detail(may, key, params)
      : form ? h("section.card.detail.stack", {}, h("h2", {}, "New key"), form)
        : h("p.empty.hint", {}, "Choose a key to see its value and its versions.")));
}
