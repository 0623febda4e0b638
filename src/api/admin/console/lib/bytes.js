// Keys and values are bytes. Here they are strings with one character for each byte, as `atob`
// returns them, so that `<` and `startsWith` agree with the store.

/** @typedef {string} Bytes */
/**
 * The keys from `start` (inclusive) to `end` (exclusive). An `end` of `LAST` means unbounded.
 * @typedef {{start: Bytes, end: Bytes}} Span
 */

/** A sentinel that sorts after every key, because its character code exceeds any byte. */
export const LAST = "\u0100";

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Matches a multi-byte UTF-8 sequence, a backslash, or a byte that is not printable ASCII. */
const SPECIAL =
  /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -[\]-~]/g;

/** Matches characters that are invisible, or that reorder the surrounding text. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

/** @param {Bytes} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at += 1) array[at] = bytes.charCodeAt(at);
  return array;
}

/**
 * @param {string} text
 * @returns {Bytes}
 */
export const fromText = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

/**
 * @param {Bytes} bytes
 * @returns {string | null} null unless `bytes` is valid UTF-8
 */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** @param {Bytes} byte */
export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/**
 * Escapes bytes for display: `\xff` for a byte that is not visible UTF-8, `\\` for a backslash.
 * @param {Bytes} bytes
 * @param {string} kept control characters that stay as they are
 */
export const escaped = (bytes, kept = "") => bytes.replace(SPECIAL, (part) => {
  if (part === "\\") return "\\\\";
  if (kept.includes(part)) return part;
  const text = part.length > 1 ? toText(part) : null;
  if (text !== null && !INVISIBLE.test(text)) return text;
  return [...part].map((byte) => `\\x${hex(byte)}`).join("");
});

/**
 * The reverse of `escaped`. Any other backslash stands for itself.
 * @param {string} text
 * @returns {Bytes}
 */
export const unescaped = (text) => fromText(text).replace(/\\(?:\\|x([0-9a-fA-F]{2}))/g,
  (_, digits) => (digits ? String.fromCharCode(parseInt(digits, 16)) : "\\"));

/**
 * Formats a user or role name. Escapes commas and blank characters that could make the name look
 * like another.
 * @param {string} name
 */
export const nameLabel = (name) => label(fromText(name), Infinity)
  .replace(/,|(?<= ) |[^\P{Z} ]|\p{Default_Ignorable_Code_Point}|\u2800/gu,
    (part) => [...fromText(part)].map((byte) => `\\x${hex(byte)}`).join(""));

/**
 * A key, or a part of one, for display.
 * @param {Bytes} bytes
 */
export const label = (bytes, bytesMax = 160) =>
  (bytes.length > bytesMax ? `${escaped(bytes.slice(0, bytesMax))}…` : escaped(bytes))
    .replace(/^ | $/g, "\\x20");

/**
 * @param {Bytes} prefix
 * @returns {Span}
 */
export function prefixed(prefix) {
  let last = prefix.length - 1;
  while (prefix[last] === "\xff") last -= 1;
  if (last < 0) return { start: prefix, end: LAST };
  const end = prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1);
  return { start: prefix, end };
}

/**
 * @param {Bytes} key
 * @returns {Span}
 */
export const only = (key) => ({ start: key, end: `${key}\0` });

/**
 * The parts of `spans` that lie in `bounds`.
 * @param {Span[]} spans
 * @param {Span} bounds
 * @returns {Span[]}
 */
export const within = (spans, bounds) => spans
  .map(({ start, end }) => ({
    start: start > bounds.start ? start : bounds.start,
    end: end < bounds.end ? end : bounds.end,
  }))
  .filter(({ start, end }) => start < end);

/**
 * Sorts the spans, and merges those that overlap or touch.
 * @param {Span[]} spans
 */
export function merged(spans) {
  /** @type {Span[]} */
  const result = [];
  for (const span of [...spans].sort((one, other) => (one.start < other.start ? -1 : 1))) {
    const last = result.at(-1);
    if (!last || last.end < span.start) result.push({ ...span });
    else if (last.end < span.end) last.end = span.end;
  }
  return result;
}

/**
 * @param {Span[]} spans as `merged` returns them
 * @param {Span} span
 */
export const covers = (spans, span) =>
  spans.some(({ start, end }) => start <= span.start && span.end <= end);
