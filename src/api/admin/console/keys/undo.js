// The panel that returns a key or a prefix to an earlier revision. The revision is in the URL, so
// the same undo can be repeated after a reload, or at another member.

import { escaped, label, only, prefixed } from "../lib/bytes.js";
import { act, h, redraw } from "../lib/dom.js";
import { compacted, hasLeader } from "../lib/feed.js";
import { counted, grouped, listed, reason } from "../lib/format.js";
import { consoleCall, login } from "../lib/gateway.js";
import { href } from "../lib/router.js";
import { confirmChange, pending, problem } from "../lib/widgets.js";
import { diff } from "./diff.js";
import { apply, plan } from "./revert.js";
import { preview } from "./value.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Tree } from "../lib/dom.js" */
/** @import { Params } from "../lib/router.js" */
/** @import { Access } from "../lib/session.js" */
/** @import { Change, Plan } from "./revert.js" */

const ROWS_STEP = 20;

/** @param {string} subject */
const stateFor = (subject) => ({
  subject,
  /** The plan is never refreshed automatically, so the user confirms exactly what is shown. */
  plan: /** @type {Plan | null} */ (null),
  stage: /** @type {"preview" | "running" | "ended"} */ ("preview"),
  error: "",
  rows: ROWS_STEP,
  /** @type {Map<Change, Tree>} */
  unfolded: new Map(),
});
let state = stateFor("");

addEventListener("hashchange", () => { state = stateFor(""); });

/**
 * Builds the shell command for an undo from the archive. Quotes and spaces in the prefix become hex
 * escapes, which the command decodes, so the prefix cannot end its quoted argument.
 * @param {Bytes} prefix
 * @param {string} to
 */
const archiveUndo = (prefix, to) => "raft-node archive undo --prefix "
  + `'${escaped(prefix).replaceAll("'", "\\x27").replaceAll(" ", "\\x20")}' --to ${to}`;

/** @param {Bytes} prefix */
export const compactionNotice = (prefix, to = "TIME|REVISION") => h("p.faint.small", {},
  `Revisions before ${grouped(compacted())} are compacted. If the cluster has an archive `
    + "(docs/archive.md), ", h("code", {}, archiveUndo(prefix, to)),
  " goes further back. It previews all keys with this prefix, and asks before it writes.");

/** @param {Change} change */
const verbOf = ({ skipped, earlier, current }) =>
  (skipped ? "skip" : !earlier ? "delete" : current ? "revert" : "recreate");

/** @param {Change[]} changes */
const tally = (changes) => listed(["recreate", "revert", "delete", "skip"].flatMap((verb) => {
  const count = changes.filter((change) => verbOf(change) === verb).length;
  return count > 0 ? `${verb} ${counted(count, "key")}` : [];
}));

/** @param {Change} change */
function unfold(change) {
  const { earlier, current } = change;
  const kv = earlier ?? current;
  state.unfolded.set(change, h("div.stack.close", {},
    earlier && current ? diff(current.value, earlier.value) : kv && preview(kv.value),
    earlier && current && earlier.lease !== current.lease && h("p", {}, "The lease changes."),
    !kv && h("p.faint", {}, "Without its lease, the key would never expire.")));
}

/** @param {Change[]} changes */
function rows(changes) {
  const tones = { skip: "warn", delete: "bad", revert: "calm", recreate: "good" };
  // List skipped and deleted keys first, because the user is least likely to expect them.
  const sorted = Object.keys(tones).flatMap((verb) => changes.filter((c) => verbOf(c) === verb));
  return h("div.changes", {}, sorted.slice(0, state.rows).map((change) => h("details.version", {
    key: change.key,
    open: state.unfolded.has(change),
    ontoggle: act((/** @type {ToggleEvent} */ { newState }) =>
      (newState === "open" ? unfold(change) : state.unfolded.delete(change))),
  },
  h("summary", {},
    h("span.what.mono", {}, label(change.key)),
    change.skipped && h("span.faint", {}, change.skipped),
    h("span.state", { class: tones[verbOf(change)] }, verbOf(change))),
  state.unfolded.get(change))),
  changes.length > state.rows && h("button.quiet", { onclick: act(() => { state.rows *= 5; }) },
    `Show more of the other ${grouped(changes.length - state.rows)}`));
}

/**
 * @param {typeof state} own
 * @param {Plan} known
 */
async function run(own, known) {
  own.stage = "running";
  redraw();
  own.error = await apply(known).then(() => "", (error) =>
    `The undo was interrupted: ${reason(error)}. Preview again to see what is left.`);
  own.stage = "ended";
  redraw();
}

/** @param {FormData} data */
const typedRevision = (data) => String(data.get("to")).replace(/[\s,]/g, "");

/**
 * Starts a new preview if the form's target differs from that of the plan being shown.
 * @param {bigint} to the plan's revision
 * @returns {boolean} whether a new preview was started
 */
function previewIfEdited(to) {
  const form = /** @type {HTMLFormElement} */ (document.querySelector("#undo form"));
  const data = new FormData(form);
  const isEdited = Boolean(data.get("time")) || Number(typedRevision(data)) !== Number(to);
  if (isEdited) form.requestSubmit();
  return isEdited;
}

/**
 * @param {Plan} known
 * @param {bigint} to
 */
function body(known, to) {
  const { changes, isPartial, unlisted } = known;
  const own = state;
  const skipped = changes.filter((change) => change.skipped);
  const due = changes.length - skipped.length;
  const done = changes.filter(({ isDone }) => isDone).length;
  const rest = (isPartial || unlisted > 0) && h("p.notice.warn", {},
    isPartial && "More keys differ than one undo holds. Preview again afterwards for the rest. ",
    unlisted > 0 && `Another ${counted(unlisted, "key")} are skipped, and not listed.`);
  const leased = changes
    .filter((one) => !one.skipped && (one.current?.lease || one.earlier?.lease)).length;
  if (own.stage !== "preview") {
    const isWhole = skipped.length === 0 && own.error === "";
    return [problem(own.error), own.stage === "running"
      ? h("p", {}, h("progress", { max: due, value: done }), ` ${counted(done, "key")} written`)
      : h("p.notice", { class: isWhole ? "good" : "warn", role: "status" },
        `Returned ${own.error ? "at least " : ""}${counted(done, "key")} to revision `
          + `${grouped(to)}.`,
        skipped.length > 0 && ` Skipped ${counted(skipped.length, "key")}.`), rest, rows(skipped)];
  }
  if (changes.length === 0) return [h("p.empty", {}, "This undo would change nothing.")];
  const onclick = () => previewIfEdited(to) || confirmChange({
    title: `Return ${counted(due, "key")} to revision ${grouped(to)}?`,
    effects: [`This will ${tally(changes)}.`,
      leased > 0 && `That includes ${counted(leased, "key")} with a live lease. A client may lose `
        + "a lock, or hold one again, without noticing.",
      "A key that has changed since the preview is skipped.",
      due > 1 && "The keys are written in batches, so clients can see a part of the undo."],
    verb: "Confirm",
    destroys: leased > 0 || changes.some((change) => verbOf(change) === "delete"),
    run: async () => { void run(own, known); },
  });
  return [rest, h("div.buttons", {}, h("p.what", {}, `This will ${tally(changes)}.`),
    due > 0 && h("button.primary", { onclick, disabled: !hasLeader() },
      `Write ${counted(due, "key")}…`)), rows(changes)];
}

/**
 * @param {SubmitEvent} event
 * @param {Params} params
 */
async function choose({ target }, params) {
  const form = /** @type {HTMLFormElement} */ (target);
  const data = new FormData(form);
  let to = typedRevision(data);
  try {
    if (data.get("time")) {
      const atMs = Math.max(new Date(String(data.get("time"))).getTime(), 0);
      to = (await consoleCall("revision", { at_ms: atMs })).revision;
      if (!to) {
        const prefix = params.key || params.prefix || "";
        const command = archiveUndo(prefix, new Date(atMs).toISOString());
        throw new Error("this member has noted the times of revisions only since its start. Give "
          + `a revision, or ask another member. If the cluster has an archive, run: ${command}`);
      }
      /** @type {HTMLInputElement} */ (form.elements.namedItem("time")).value = "";
    }
    const [keep, leased] = ["keep", "leased"].map((name) => (data.get(name) ? "1" : ""));
    location.replace(href("keys", { ...params, to, keep, leased }));
    state = stateFor("");
  } catch (error) {
    state = { ...stateFor(state.subject), error: reason(error) };
  }
}

/**
 * @param {Access} may
 * @param {Params} params `to` is the revision, `keep` spares the keys created since, and `leased`
 *   includes the keys of live leases
 */
export function undoPanel(may, params) {
  const { prefix = "", key = "", to: text = "", keep = "", leased = "" } = params;
  const to = /^\d{1,18}$/.test(text) ? BigInt(text) : 0n;
  const subject = JSON.stringify([login.name, prefix, key, text, keep, leased]);
  const isCompacted = to > 0n && to < compacted();
  if (state.subject !== subject) {
    const own = stateFor(subject);
    state = own;
    if (to === 0n) own.error = "Give a revision, such as 120, or a time.";
    else if (!isCompacted) {
      const span = key ? only(key) : prefixed(prefix);
      const scope = { deletes: !keep, includesLeased: leased !== "", writes: may.writes };
      plan(span, to, scope, () => state === own).then((made) => {
        own.plan = made;
        if (state === own && made.changes.length === 1) unfold(made.changes[0]);
      }, (error) => { own.error = reason(error); }).finally(redraw);
    }
  }
  const onsubmit = act((/** @type {SubmitEvent} */ event) => choose(event, params));
  const onchange = (/** @type {{target: HTMLInputElement}} */ { target }) =>
    target.form?.requestSubmit();
  return h("section.card.detail.stack", { key: "undo", id: "undo" },
    h("header", {},
      h("h2", {}, key ? "Undo changes of " : prefix ? "Undo changes below " : "Undo all changes",
        h("span.mono", {}, label(key || prefix))),
      h("a", { href: href("keys", { ...params, panel: "", to: "", keep: "", leased: "" }) },
        "Close")),
    h("form", { key: subject, onsubmit },
      h("fieldset.buttons.fields", { disabled: state.stage === "running" },
        h("label", {}, "Back to revision",
          h("input", { name: "to", value: text, inputmode: "numeric", size: 12 })),
        h("label", {}, "or to local time",
          h("input", { name: "time", type: "datetime-local", step: 1, min: "1970-01-01T00:00" })),
        h("button", {}, "Preview"),
        !key && h("label.check", {},
          h("input", { type: "checkbox", name: "keep", checked: keep !== "", onchange }),
          "Keep the keys that were created since"),
        h("label.check", {},
          h("input", { type: "checkbox", name: "leased", checked: leased !== "", onchange }),
          "Include the keys of live leases"))),
    state.plan ? body(state.plan, to)
      : isCompacted && !state.error ? compactionNotice(key || prefix, text)
        : pending(state.error));
}
