// The view of users and roles. It only reads.

import { LAST, label, nameLabel, only, prefixed } from "./lib/bytes.js";
import { act, h } from "./lib/dom.js";
import { hasLeader } from "./lib/feed.js";
import { call, login, spanOf } from "./lib/gateway.js";
import { Query } from "./lib/query.js";
import { href } from "./lib/router.js";
import { pending, problem } from "./lib/widgets.js";

/** @import { Child } from "./lib/dom.js" */
/** @import { Access } from "./lib/session.js" */
/** @typedef {{permType?: keyof RIGHTS, key?: string, range_end?: string}} Permission */

const RIGHTS = { READ: "read", WRITE: "write", READWRITE: "read, write" };

/** @type {Query<Awaited<ReturnType<typeof load>>>} */
const state = new Query();

// Reload users and roles once per visit instead of polling, because these reads go through the log.
addEventListener("hashchange", () => state.expire());

/** @param {Access} may */
async function load({ isAdmin }) {
  const { enabled = false } = await call("auth/status");
  /** @type {Map<string, string[]>} */
  const users = new Map();
  for (const name of isAdmin ? (await call("auth/user/list")).users ?? [] : [login.name]) {
    users.set(name, (await call("auth/user/get", { name })).roles ?? []);
  }
  /** @type {Map<string, Permission[]>} */
  const roles = new Map();
  const names = isAdmin ? (await call("auth/role/list")).roles : users.get(login.name);
  for (const role of names ?? []) {
    roles.set(role, (await call("auth/role/get", { role })).perm ?? []);
  }
  return { enabled, users, roles };
}

/** @param {Permission} permission */
function permissionLine(permission) {
  const { start, end } = spanOf(permission);
  const link = (/** @type {string} */ param) =>
    h("a.mono", { href: href("keys", { [param]: start }) }, label(start));
  const keys = start === "" && end === LAST ? ["all keys"]
    : end === only(start).end ? ["the key ", link("key")]
      : end === prefixed(start).end ? ["the prefix ", link("prefix")]
        : ["from ", h("code", {}, label(start)),
          ...end === LAST ? [] : [" to before ", h("code", {}, label(end))]];
  return h("p", {}, h("span.tag", {}, RIGHTS[permission.permType ?? "READ"]), " ", keys);
}

/**
 * @param {string} id
 * @param {string} title
 * @param {string} column
 * @param {[string, Child | Child[]][]} rows
 */
const table = (id, title, column, rows) => h("section.card.names", { id }, h("h2", {}, title),
  rows.length === 0 ? h("p.empty", {}, "None.") : h("table", {},
    h("thead", {}, h("tr", {}, h("th", {}, "Name"), h("th", {}, column))),
    h("tbody", {}, rows.map(([name, cell]) =>
      h("tr", { key: name }, h("td", {}, h("b", {}, nameLabel(name))), h("td", {}, cell))))));

/** @param {Access} may */
export function usersView(may) {
  if (!hasLeader()) return h("p.empty.hint", {}, "Users and roles can be read only with a leader.");
  const known = state.read(`${may.isAdmin} ${login.name}`, 0, () => load(may));
  if (!known) return pending(state.error);
  return h("div.stack", {},
    h("h1.unseen", {}, "Users and roles"),
    problem(state.error),
    h("div.buttons", {},
      h("p.what", {}, known.enabled ? "Authentication is on."
        : "Authentication is off: every client may do everything.",
      !may.isAdmin && " Only a user with the role root sees other users and roles."),
      h("button", { onclick: act(() => state.expire()) }, "Refresh")),
    h("div.cards", {},
      table("users", may.isAdmin ? "Users" : "Your user", "Roles",
        [...known.users].map(([name, roles]) => [name, roles.map(nameLabel).join(", ") || "–"])),
      table("roles", may.isAdmin ? "Roles" : "Your roles", "Permissions",
        [...known.roles].map(([name, permissions]) => [name, name === "root" ? "everything"
          : permissions.length === 0 ? "–" : permissions.map(permissionLine)]))));
}
