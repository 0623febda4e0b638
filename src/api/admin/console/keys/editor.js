// Creates, changes and deletes keys. Each write is a transaction that applies only if the keys are
// still as the user saw them.

import { escaped, fromText, label, only, prefixed, toText, unescaped } from "../lib/bytes.js";
import { act, focus, h, redraw, typed } from "../lib/dom.js";
import { counted, grouped, reason } from "../lib/format.js";
import { call, isAt, keysOf, range } from "../lib/gateway.js";
import { confirmChange, problem } from "../lib/widgets.js";
import { diff } from "./diff.js";
import { formatsOf } from "./value.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Tree } from "../lib/dom.js" */
/** @import { KeyValue } from "../lib/gateway.js" */
/**
 * @typedef {object} Draft
 * @property {Bytes} place the key being edited; empty for a new key
 * @property {string} name the new key as typed
 * @property {KeyValue | undefined} base the version that saving replaces
 * @property {string} text
 * @property {boolean} hasEscapes
 * @property {boolean} isChanged
 * @property {boolean} isSaving
 * @property {Tree | null} conflict
 * @property {string} error
 */

/** @type {Map<Bytes, Draft>} The drafts by key. They survive navigation to another key or view. */
const drafts = new Map();

/** @param {Bytes} place */
export const hasDraft = (place) => drafts.has(place);

export const hasUnsavedDraft = () => [...drafts.values()].some((draft) => draft.isChanged);

addEventListener("beforeunload", (event) => {
  if (hasUnsavedDraft()) event.preventDefault();
});

/**
 * The value as plain text, or null if it is not UTF-8 or has control characters other than tab and
 * line feed. A text area would, for example, turn a carriage return into a line feed.
 * @param {Bytes} value
 */
function plain(value) {
  const text = toText(value);
  return text === null || /[^\P{Cc}\t\n]/u.test(text) ? null : text;
}

/** @param {Draft} draft */
const valueOf = ({ text, hasEscapes }) => (hasEscapes ? unescaped(text) : fromText(text));

/**
 * @param {Draft} draft
 * @param {Bytes} value
 * @param {boolean} wantsEscapes
 */
function fill(draft, value, wantsEscapes) {
  const text = wantsEscapes ? null : plain(value);
  Object.assign(draft, { text: text ?? escaped(value, "\n\t"), hasEscapes: text === null });
}

/**
 * @param {Bytes} place
 * @param {{base?: KeyValue, value?: Bytes, name?: Bytes}} start
 */
export function edit(place, { base, value = base?.value ?? "", name = place }) {
  const draft = {
    place, base, name: place ? "" : escaped(name), text: "", hasEscapes: false,
    isChanged: false, isSaving: false, conflict: null, error: "",
  };
  fill(draft, value, false);
  drafts.set(place, draft);
  focus(place ? "value" : "name");
}

/** @param {Draft} draft */
function close({ place }) {
  drafts.delete(place);
  focus("edit");
}

/**
 * @param {Draft} draft
 * @returns {string} the error, if the draft would replace valid JSON with something else
 */
function jsonError(draft) {
  if (!draft.base || formatsOf(draft.base.value)[0] !== "JSON") return "";
  try {
    JSON.parse(toText(valueOf(draft)) ?? "");
    return "";
  } catch (error) {
    return reason(error);
  }
}

/**
 * @param {KeyValue | undefined} base
 * @param {KeyValue | undefined} now
 */
function conflictOf(base, now) {
  const what = !now ? "This key was deleted meanwhile."
    : !base ? "This key exists already."
      : `Another client has changed this key meanwhile, at revision ${grouped(now.modified)}.`;
  return h("div.conflict", { role: "alert" },
    h("p.notice.warn", {}, `${what} Nothing was saved.`,
      !now && Boolean(base?.lease) && " Created again, the key has no lease, and never expires."),
    now && base && h("p.faint.small", {}, "Its change:"),
    now && diff(base?.value ?? "", now.value));
}

/**
 * @param {Draft} draft
 * @param {(key: Bytes) => void} done
 */
async function save(draft, done) {
  const key = draft.place || unescaped(draft.name);
  const base = draft.base?.key === key ? draft.base : undefined;
  const put = { key: btoa(key), value: btoa(valueOf(draft)), ignore_lease: Boolean(base?.lease) };
  Object.assign(draft, { isSaving: true, error: "" });
  try {
    const compare = [isAt(key, base?.modified ?? 0n)];
    if ((await call("kv/txn", { compare, success: [{ request_put: put }] })).succeeded) {
      close(draft);
      done(key);
    } else {
      const [now] = (await range(only(key))).kvs;
      Object.assign(draft, { base: now, conflict: conflictOf(base, now) });
    }
  } catch (error) {
    draft.error = reason(error);
  }
  draft.isSaving = false;
}

/**
 * @param {Draft} draft
 * @param {(key: Bytes) => void} done
 */
function submit(draft, done) {
  const error = jsonError(draft);
  return error === "" ? save(draft, done) : confirmChange({
    title: "Replace valid JSON with broken JSON?",
    effects: ["Clients that parse this value may fail.", h("code", {}, error)],
    verb: "Save anyway",
    destroys: true,
    run: () => save(draft, done).then(redraw),
  });
}

/**
 * The form for the draft at `place`, if there is one.
 * @param {Bytes} place
 * @param {(key: Bytes) => void} done
 */
export function editor(place, done) {
  const draft = drafts.get(place);
  const change = (/** @type {Partial<Draft>} */ fields) =>
    draft && Object.assign(draft, fields, { isChanged: true });
  return draft && h("form.editor", { key: "editor", onsubmit: act(() => submit(draft, done)) },
    place === "" && h("label", {}, "Key", h("input.mono", {
      id: "name", value: draft.name, required: true, spellcheck: "false", autocomplete: "off",
      oninput: typed((name) => change({ name, base: undefined, conflict: null })),
    })),
    draft.conflict,
    h("label", {}, "Value", h("textarea.mono", {
      id: "value", rows: 12, value: draft.text, spellcheck: "false",
      oninput: typed((text) => change({ text })),
    })),
    problem(draft.error),
    h("div.buttons", {},
      h("button.primary", { disabled: draft.isSaving },
        !draft.conflict ? "Save" : draft.base ? "Overwrite" : "Create again"),
      h("button", { type: "button", onclick: act(() => close(draft)) }, "Cancel"),
      h("label.check", {}, h("input", {
        type: "checkbox",
        checked: draft.hasEscapes,
        disabled: draft.hasEscapes && draft.text.includes("\\x") && plain(valueOf(draft)) === null,
        onchange: act(() => fill(draft, valueOf(draft), !draft.hasEscapes)),
      }), "Allow escapes such as \\xff")));
}

/**
 * @param {object} compare
 * @param {object} keys
 * @param {string} refusal
 */
async function deleteIf(compare, keys, refusal) {
  const request = { compare: [compare], success: [{ request_delete_range: keys }] };
  if (!(await call("kv/txn", request)).succeeded) {
    throw new Error(`${refusal} Nothing was deleted. Cancel, and look again.`);
  }
}

/** @param {KeyValue} kv */
export const deleteKey = ({ key, modified }) => confirmChange({
  title: "Delete 1 key?",
  effects: [h("code", {}, label(key))],
  verb: "Delete 1 key",
  destroys: true,
  run: () => deleteIf(isAt(key, modified), keysOf(only(key)),
    "Another client has changed this key meanwhile."),
});

/** @param {Bytes} prefix */
export async function deletePrefix(prefix) {
  const { count, revision } = await range(prefixed(prefix), { count_only: true });
  const keys = keysOf(prefixed(prefix));
  const isUnchanged = { ...keys, target: "MOD", result: "LESS", mod_revision: revision + 1n };
  confirmChange({
    title: `Delete ${counted(count, "key")}?`,
    effects: [h("span", {}, "This deletes every key that begins with ",
      h("code", {}, label(prefix)))],
    verb: `Delete ${counted(count, "key")}`,
    destroys: true,
    run: () => deleteIf(isUnchanged, keys, "Another client has written below it meanwhile."),
  });
}
