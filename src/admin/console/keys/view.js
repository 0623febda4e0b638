// The view of the keys: a page of the tree on one side, and the chosen key on the other.
//
// Both are read again when the member's revision changes. A watch would carry every value that is
// written below the prefix to the browser.

import { covers, escaped, label, prefixed, unescaped } from "../lib/bytes.js";
import { act, h, typed } from "../lib/dom.js";
import { revision } from "../lib/feed.js";
import { counted, grouped, reason } from "../lib/format.js";
import { login } from "../lib/gateway.js";
import { Query } from "../lib/query.js";
import { href } from "../lib/router.js";
import { choice, pending, problem } from "../lib/widgets.js";
import { detail } from "./detail.js";
import { deletePrefix, edit, editor, hasDraft } from "./editor.js";
import { list } from "./listing.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Params } from "../lib/router.js" */
/** @import { Access } from "../lib/session.js" */
/** @import { Entry, Page } from "./listing.js" */

/** Each search makes the member count keys, so it waits for a pause in typing. */
const TYPING_MS = 150;

/** @type {Query<Page>} */
const listing = new Query();

/** @type {Map<Bytes, Bytes>} Where each page was reached from: ranges are read forwards only. */
const previous = new Map();

/** The field keeps what was typed, such as half an escape, while that stands for the prefix. */
let search = { text: "", prefix: "", timer: 0 };
let failure = "";

/** @param {Params} params */
const go = (params) => location.assign(href("keys", params));

/** @param {Params} params */
function searchField({ prefix = "", flat }) {
  if (search.timer === 0 && search.prefix !== prefix) {
    search = { text: escaped(prefix), prefix, timer: 0 };
  }
  const oninput = typed((text) => {
    clearTimeout(search.timer);
    const timer = setTimeout(() => {
      search.timer = 0;
      location.replace(href("keys", { prefix: search.prefix, flat }));
    }, TYPING_MS);
    search = { text, prefix: unescaped(text), timer };
  });
  return h("input.mono", {
    id: "search", type: "search", placeholder: "Search by prefix", "aria-label": "Prefix",
    value: search.text, spellcheck: "false", autocomplete: "off", oninput,
  });
}

/** @param {Params} params */
function breadcrumbs({ prefix = "", flat }) {
  const link = (/** @type {string} */ text, /** @type {Bytes} */ path) =>
    h("a", { href: href("keys", { prefix: path, flat }) }, text);
  return h("nav.crumbs", { "aria-label": "Folders" }, link("All keys", ""),
    [...prefix.matchAll(/^\/[^/]*\/|[^/]*\/|[^/]+$/g)].slice(-16).map(({ 0: part, index }) =>
      link(label(part, 40), prefix.slice(0, index + part.length))));
}

/**
 * @param {Entry} entry
 * @param {Params} params
 */
function row({ path, kv, keys }, params) {
  const { prefix = "", key } = params;
  const name = path.slice(prefix.lastIndexOf("/") + 1);
  const link = kv
    ? { href: href("keys", { ...params, key: path }), "aria-current": key === path && "true" }
    : { href: href("keys", { prefix: path }), class: "folder" };
  const note = kv ? `rev. ${grouped(kv.modified)}` : counted(keys, "key");
  return h("li", { key: path }, h("a", link,
    h("span.name.mono", {}, label(name || path)),
    Boolean(kv?.lease) && h("span.tag", {}, "lease"),
    // A new element, so that its animation shows the change.
    h("span.note", { key: note }, note)));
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
 */
function browser(may, params) {
  const { prefix = "", from = "", flat } = params;
  const place = { prefix, from, isFlat: Boolean(flat) };
  const page = listing.read(JSON.stringify([login.name, may.reads, place]), revision(),
    (isWanted) => list(may.reads, place, isWanted));
  const mayDelete = prefix !== ""
    && [may.reads, may.writes].every((spans) => covers(spans, prefixed(prefix)));
  const remove = act(async () => {
    failure = await deletePrefix(prefix).then(() => "", reason);
  });
  const nothing = may.reads.length === 0 ? "Your roles permit you to read no keys."
    : prefix ? "No key begins with this prefix." : "There are no keys yet.";
  return h("section.card.browser", { id: "keys", "aria-label": "Keys" },
    h("header", {}, breadcrumbs(params),
      page && h("span.faint.small", { id: "total" }, counted(page.total, "key")),
      mayDelete && Boolean(page?.total)
        && h("button.quiet.risky", { onclick: remove }, "Delete all")),
    page ? problem(failure || listing.error) : pending(listing.error),
    page && (page.entries.length === 0 ? h("p.empty", {}, nothing)
      : h("ul.entries", { key: `${prefix} ${from}` },
        page.entries.map((entry) => row(entry, params)))),
    page && pager(page, params));
}

/**
 * @param {Access} may
 * @param {Params} params
 */
export function keysView(may, params) {
  const { prefix = "", key = "", flat } = params;
  const form = key === "" && editor("", (created) => {
    listing.expire();
    go({ prefix: created.slice(0, created.lastIndexOf("/") + 1), flat, key: created });
  });
  const create = act(() => {
    if (!hasDraft("")) edit("", { name: prefix });
    go({ ...params, key: "" });
  });
  return h("div.keys", { class: Boolean(key || form) && "has-key" },
    h("h1.unseen", {}, "Keys"),
    h("div.toolbar", {},
      searchField(params),
      choice("Layout", ["Tree", "Flat"], flat ? "Flat" : "Tree",
        (layout) => go({ prefix, key, flat: layout === "Flat" ? "1" : "" })),
      may.writes.length > 0 && h("button.primary", { onclick: create }, "New key")),
    browser(may, params),
    key !== "" ? detail(may, key, href("keys", { ...params, key: "" }))
      : form ? h("section.card.detail.stack", {}, h("h2", {}, "New key"), form)
        : h("p.empty.hint", {}, "Choose a key to see its value and its versions."));
}
