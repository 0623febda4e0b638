// Parts of the page that several views use.

import { act, h, patch } from "./dom.js";
import { reason } from "./format.js";

/** @import { Child } from "./dom.js" */

/** @param {string} message nothing is shown if it is empty */
export const problem = (message) => message !== ""
  && h("p.notice.bad", { role: "alert" }, message[0].toUpperCase() + message.slice(1));

/**
 * A placeholder for data that is still loading, or that failed to load.
 * @param {string} error
 */
export const pending = (error) =>
  h("div", { key: "pending" }, problem(error) || h("p.empty", {}, "Loading…"));

/** @param {([string, Child] | false)[]} pairs */
export const facts = (pairs) => h("dl.facts", {}, pairs.map((pair) =>
  pair && h("div", {}, h("dt", {}, pair[0]), h("dd", {}, pair[1]))));

/**
 * A group of buttons, of which exactly one is selected.
 * @template {string} T
 * @param {string} name
 * @param {T[]} options
 * @param {T} chosen
 * @param {(option: T) => unknown} choose
 */
export const choice = (name, options, chosen, choose) =>
  h("div.choice", { role: "group", "aria-label": name }, options.map((option) => h("button", {
    type: "button", "aria-pressed": String(option === chosen), onclick: () => choose(option),
  }, option)));

/**
 * Shows a confirmation dialogue, runs the change if it is confirmed, and shows any error.
 * @param {object} change
 * @param {string} change.title
 * @param {Child[]} change.effects one paragraph each
 * @param {string} change.verb the text of the button
 * @param {boolean} [change.destroys]
 * @param {string} [change.warning] why the change is likely to fail or to do harm
 * @param {() => Promise<unknown>} change.run
 */
export function confirmChange({ title, effects, verb, destroys = false, warning = "", run }) {
  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("dialog"));
  const confirm = async () => {
    draw("", true);
    await run().then(() => dialog.close(), (error) => draw(reason(error), false));
  };
  /** @type {(error: string, isRunning: boolean) => void} */
  const draw = (error, isRunning) => patch(dialog, [
    h("h2", { id: "dialog-title" }, title),
    h("div", {}, effects.map((effect) => effect && h("p", {}, effect))),
    problem(error) || "",
    h("div.buttons.end", {},
      h("button", { onclick: () => dialog.close() }, "Cancel"),
      h("button", { class: destroys ? "danger" : "primary", disabled: isRunning, onclick: confirm },
        verb)),
  ]);
  draw(warning, false);
  dialog.showModal();
}

/**
 * The properties of a `details` element that follows `isOpenByDefault` until the user toggles it.
 * @template Key
 * @param {Map<Key, boolean>} chosen what the user has chosen, by key
 * @param {Key} key
 * @param {boolean} isOpenByDefault
 */
export function folding(chosen, key, isOpenByDefault) {
  const open = chosen.get(key) ?? isOpenByDefault;
  // The browser also reports the toggles that drawing causes, and those are not the user's choice.
  const ontoggle = act((/** @type {ToggleEvent} */ { newState }) => {
    if ((newState === "open") !== open) chosen.set(key, !open);
  });
  return { open, ontoggle };
}
