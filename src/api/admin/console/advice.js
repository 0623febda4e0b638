// The advice cards above every view, one for each condition that needs an operator. The server
// chooses the cards and their texts (see `admin/advice`); this file adds the buttons.

import { h } from "./lib/dom.js";
import { copyButton } from "./lib/export.js";
import { href } from "./lib/router.js";

/**
 * @typedef {object} Advice
 * @property {string} kind
 * @property {"critical" | "warning"} severity
 * @property {string} title
 * @property {{text: string, percent: number | null}[]} findings
 * @property {string} effect
 * @property {string} remedy
 * @property {string} command empty if the card has none
 * @property {string} manual
 */

const ACTIONS = href("actions");
const SPACE = { "Show what fills the store": href("keys", { sort: "size" }), "Compact…": ACTIONS };
const BACKUP = { "Save a backup…": ACTIONS };

/**
 * @type {Record<string, Record<string, string> | undefined>} Button captions and links, by kind.
 */
const BUTTONS = {
  "nospace": SPACE,
  "near-quota": SPACE,
  "nospace-raised": { "Go to the alarms": ACTIONS },
  "corrupt": { "Go to the alarms": ACTIONS },
  "diverged": { "Go to the members": ACTIONS },
  "disk-slow": { "Choose a leader…": ACTIONS },
  "disk-damaged": BACKUP,
  "backup": BACKUP,
  "archive": BACKUP,
};

/**
 * @param {Advice} advice
 * @param {boolean} open
 */
const card = ({ kind, severity, title, findings, effect, remedy, command, manual }, open) =>
  h("details.card.advice", {
    key: kind, id: `advice-${kind}`, class: severity === "critical" ? "bad" : "warn", open,
  },
  h("summary", {}, h("h2", {}, title), h("span.findings", {}, findings.map(({ text, percent }) =>
    h("span", {}, `${text} `,
      percent !== null && h("progress", { max: 100, value: percent, "aria-label": text }))))),
  h("dl", {},
    h("div", {}, h("dt", {}, "What clients notice"), h("dd", {}, effect)),
    h("div", {}, h("dt", {}, "What to do"), h("dd", {}, remedy))),
  h("div.buttons", {},
    Object.entries(BUTTONS[kind] ?? {}).map(([text, to]) => h("a.button", { href: to }, text)),
    command !== "" && [h("code.command", {}, command),
      copyButton(`Copy the command: ${title}`, () => command, "Copy")],
    h("a.small.manual", { href: `console/${manual}`, target: "_blank" }, manual)));

/**
 * @param {Advice[]} advice sorted with the most severe first
 * @param {boolean} isOverview whether the first card is unfolded
 */
export const adviceCards = (advice, isOverview) => advice.length > 0
  && h("section.stack.close", { id: "advice", "aria-label": "Advice" },
    advice.map((one, at) => card(one, isOverview && at === 0)));
