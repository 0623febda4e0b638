// Shows a value as an object of Kubernetes, as formatted JSON, as text, or as a hex dump.

import { escaped, hex, toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { decode, paths } from "./kubernetes.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @typedef {"Kubernetes" | "JSON" | "Text" | "Hex"} Format */

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
const INDENT_MAX = 32;
const COLOURED_MAX = 100000;
const ROW_BYTES = 16;
/** The number of characters of a value that are shown, unless the user asks for all. */
export const SHOWN_MAX = 65536;

/**
 * The formats that suit a value, the best first.
 * @param {Bytes} value
 * @returns {Format[]}
 */
export function formatsOf(value) {
  if (decode(value)) return ["Kubernetes", "Hex"];
  const text = toText(value);
  if (text === null || /[^\P{Cc}\t\n\r]/u.test(text)) return ["Hex", "Text"];
  try {
    if (/^\s*[{[]/.test(text) && JSON.parse(text)) return ["JSON", "Text", "Hex"];
  } catch {
    // The value is not valid JSON, so show it as text.
  }
  return ["Text", "Hex"];
}

/**
 * Indents JSON token by token. Parsing it would round 64-bit numbers, and drop duplicate names.
 * @param {string} json
 */
function indented(json) {
  let depth = 0;
  const newline = (/** @type {number} */ step) => {
    depth += step;
    return `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  };
  return (json.match(JSON_TOKEN) ?? []).map((token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    return token === "," ? token + newline(0) : token === ":" ? ": " : token;
  }).join("");
}

/** @param {Bytes} value */
function dump(value) {
  const rows = [];
  for (let at = 0; at < value.length; at += ROW_BYTES) {
    const row = value.slice(at, at + ROW_BYTES);
    const digits = [...row].map(hex).join(" ").padEnd(3 * ROW_BYTES);
    rows.push(`${at.toString(16).padStart(6, "0")}  ${digits} ${row.replace(/[^ -~]/g, ".")}`);
  }
  return rows.join("\n");
}

/**
 * @param {Bytes} value
 * @param {Format} format one of `formatsOf(value)`
 */
export function formatted(value, format) {
  if (format === "Hex") return dump(value);
  if (format === "Kubernetes") return paths(decode(value)?.fields ?? []).join("\n");
  if (format === "JSON") return indented(toText(value) ?? "");
  return formatsOf(value)[0] === "Hex" ? escaped(value, "\n\t") : toText(value) ?? "";
}

/** @param {string} json */
function coloured(json) {
  const parts = [];
  let end = 0;
  for (const { 0: token, index } of json.matchAll(JSON_TOKEN)) {
    if (/^[{}[\],:]/.test(token)) continue;
    const kind = token[0] !== '"' ? "atom" : json[index + token.length] === ":" ? "name" : "string";
    parts.push(json.slice(end, index), h("span", { class: kind }, token));
    end = index + token.length;
  }
  return [...parts, json.slice(end)];
}

/**
 * @param {string} text
 * @param {Format} format
 */
export const valueBox = (text, format) => h("pre.value",
  { class: format === "Hex" && "rows", tabindex: 0, role: "region", "aria-label": "Value" },
  format === "JSON" && text.length <= COLOURED_MAX ? coloured(text) : text);

/**
 * The beginning of a value, in the format that suits it.
 * @param {Bytes} value
 */
export function preview(value) {
  const [format] = formatsOf(value);
  return valueBox(formatted(value, format).slice(0, SHOWN_MAX), format);
}
