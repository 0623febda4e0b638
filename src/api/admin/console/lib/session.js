// The user's login and permissions. The member enforces the permissions; the console reads them
// to list what the user may see, and to offer only what will work.

import { LAST, merged, nameLabel } from "./bytes.js";
import { act, h } from "./dom.js";
import { hasLeader } from "./feed.js";
import { reason } from "./format.js";
import { call, consoleCall, login, setLogin, spanOf } from "./gateway.js";
import { Query } from "./query.js";
import { pending, problem } from "./widgets.js";

/** @import { Span } from "./bytes.js" */
/** @import { Tree } from "./dom.js" */
/** @typedef {{isAdmin: boolean, reads: Span[], writes: Span[]}} Access */

const ALL = [{ start: "", end: LAST }];

/** @type {Query<Access>} */
const access = new Query();
let failure = "";

/** @returns {Promise<Access>} */
async function loadAccess() {
  const { is_admin: isAdmin, reads, writes } = await consoleCall("access");
  if (isAdmin) return { isAdmin, reads: ALL, writes: ALL };
  return { isAdmin, reads: merged(reads.map(spanOf)), writes: merged(writes.map(spanOf)) };
}

/** @param {SubmitEvent} event */
async function logIn(event) {
  const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
  const [name, password] = [String(form.get("name")), String(form.get("password"))];
  failure = "";
  try {
    setLogin(name, (await call("auth/authenticate", { name, password })).token);
  } catch (error) {
    if (reason(error) === "authentication is not enabled") login.isRequired = false;
    else failure = reason(error);
  }
  access.expire();
}

const loginForm = () => h("form.card.login", { key: "login", onsubmit: act(logIn) },
  h("h1", {}, "Log in"),
  h("p.faint", {}, login.hasExpired
    ? "The login has expired. Log in again to go on where you were."
    : "Authentication is on. The console has the permissions of your user."),
  h("label", {}, "User",
    h("input", { name: "name", value: login.name, autocomplete: "username", required: true })),
  h("label", {}, "Password", h("input", {
    name: "password", type: "password", autocomplete: "current-password", required: true,
  })),
  !hasLeader() && h("p.notice.warn", {}, "A new login needs a leader, and this member has none."),
  problem(failure),
  h("button.primary", {}, "Log in"));

/**
 * Draws `view` once the user's permissions are loaded, or the login form if a login is required.
 * @param {(access: Access) => Tree} view
 */
export function withAccess(view) {
  if (login.isRequired) return loginForm();
  const known = access.read(login.token, login.denials, loadAccess);
  return known ? view(known) : pending(access.error);
}

export const userMenu = () => login.token !== "" && h("span.user", {},
  h("span", {}, nameLabel(login.name)),
  h("button.quiet", { onclick: () => setLogin("", "") }, "Log out"));
