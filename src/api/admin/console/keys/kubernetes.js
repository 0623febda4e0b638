// Decodes the objects that Kubernetes stores: `k8s\0`, then a protobuf envelope with the kind and
// the object. Only the metadata, which all kinds share, has names here; other fields have numbers.

import { escaped, toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { facts } from "../lib/widgets.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Tree } from "../lib/dom.js" */
/** @typedef {{number: number, value: Bytes | bigint}} WireField */
/** @typedef {{name: string, value: string | Field[]}} Field */
/** @typedef {{summary: [string, string][], fields: Field[]}} KubernetesObject */

const MAGIC = "k8s\0";
const DEPTH_MAX = 32;
const FIELDS_MAX = 20000;
const FIELD_NUMBER_MAX = 2 ** 29 - 1;
const [VARINT, FIXED64, DELIMITED, FIXED32] = [0, 1, 2, 5];

/** @type {Record<number, string | undefined>} The fields of `ObjectMeta`. */
const METADATA = {
  1: "name", 2: "generateName", 3: "namespace", 4: "selfLink", 5: "uid", 6: "resourceVersion",
  7: "generation", 8: "creationTimestamp", 9: "deletionTimestamp",
  10: "deletionGracePeriodSeconds", 11: "labels", 12: "annotations", 13: "ownerReferences",
  14: "finalizers", 17: "managedFields",
};

/**
 * @param {Bytes} bytes
 * @returns {WireField[] | null} null unless `bytes` is one complete protobuf message
 */
function split(bytes) {
  let at = 0;
  const varint = () => {
    for (let [shift, value] = [0n, 0n]; shift < 70n && at < bytes.length; shift += 7n) {
      const byte = bytes.charCodeAt(at);
      at += 1;
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return value;
    }
    return null;
  };
  const take = (/** @type {bigint | null} */ length) => {
    if (length === null || length > bytes.length - at) return null;
    at += Number(length);
    return bytes.slice(at - Number(length), at);
  };
  /** @type {Record<number, (() => Bytes | bigint | null) | undefined>} */
  const readers = {
    [VARINT]: varint, [DELIMITED]: () => take(varint()),
    [FIXED64]: () => take(8n), [FIXED32]: () => take(4n),
  };
  const fields = [];
  while (at < bytes.length && fields.length <= FIELDS_MAX) {
    const tag = varint() ?? 0n;
    const [number, value] = [Number(tag >> 3n), readers[Number(tag & 7n)]?.() ?? null];
    if (number === 0 || number > FIELD_NUMBER_MAX || value === null) return null;
    fields.push({ number, value });
  }
  return at === bytes.length ? fields : null;
}

/** @param {WireField["value"]} value a field value that must be a protobuf message */
function message(value) {
  const fields = typeof value === "string" && split(value);
  if (!fields) throw new RangeError("malformed");
  return fields;
}

/** @type {(fields: WireField[], wanted: number) => WireField["value"]} */
const fieldOf = (fields, wanted) => fields.find(({ number }) => number === wanted)?.value ?? "";

/** @param {WireField["value"]} value */
const scalar = (value) =>
  (typeof value === "bigint" ? String(BigInt.asIntN(64, value)) : escaped(value, "\n\t"));

/**
 * Guesses whether a field is a string or a nested message, which protobuf encodes alike. Printable
 * text counts as a string, because tags and lengths are mostly control characters. A leading line
 * feed suggests a message, because it is the tag of field 1.
 * @param {WireField} field
 * @param {number} depth
 * @param {{left: number}} budget the number of fields that may still be decoded
 * @returns {Field}
 */
function guess({ number, value }, depth, budget) {
  budget.left -= 1;
  if (depth > DEPTH_MAX || budget.left < 0) throw new RangeError("too large");
  const name = String(number);
  if (typeof value === "bigint") return { name, value: scalar(value) };
  const inner = /^\n|[^\P{Cc}\t\n\r]/u.test(toText(value) ?? "\0") && split(value);
  if (!inner) return { name, value: `"${scalar(value)}"` };
  return { name, value: inner.map((field) => guess(field, depth + 1, budget)) };
}

/**
 * @param {WireField[]} wire
 * @param {{left: number}} budget
 */
function metadataOf(wire, budget) {
  /** @type {Field[]} */
  const fields = [];
  for (const field of wire.filter(({ value }) => value !== "")) {
    const name = METADATA[field.number] ?? String(field.number);
    if (name === "labels" || name === "annotations") {
      const [key, text] = [1, 2].map((part) => scalar(fieldOf(message(field.value), part)));
      const [entry, last] = [{ name: key, value: `"${text}"` }, fields.at(-1)];
      if (last?.name === name && Array.isArray(last.value)) last.value.push(entry);
      else fields.push({ name, value: [entry] });
    } else if (name.endsWith("Timestamp")) {
      const time = new Date(1000 * Number(fieldOf(message(field.value), 1)));
      fields.push({ name, value: time.toISOString().replace(".000", "") });
    } else fields.push({ ...guess(field, 1, budget), name });
  }
  return fields;
}

/**
 * @param {Bytes} value
 * @returns {KubernetesObject | null} null for other values, and for malformed or oversized objects
 */
export function decode(value) {
  if (!value.startsWith(MAGIC)) return null;
  try {
    const envelope = message(value.slice(MAGIC.length));
    const [type, body] = [1, 2].map((number) => message(fieldOf(envelope, number)));
    const [version, kind] = [1, 2].map((number) => scalar(fieldOf(type, number)));
    const [metadata, budget] = [message(fieldOf(body, 1)), { left: FIELDS_MAX }];
    const labels = metadata.filter(({ number }) => METADATA[number] === "labels")
      .map((entry) => message(entry.value).map((part) => scalar(part.value)).join("="));
    return kind === "" ? null : {
      summary: [["Kind", kind], ["Name", scalar(fieldOf(metadata, 1))],
        ["Namespace", scalar(fieldOf(metadata, 3))], ["Labels", labels.join(", ")]],
      fields: [
        { name: "apiVersion", value: `"${version}"` },
        { name: "kind", value: `"${kind}"` },
        { name: "metadata", value: metadataOf(metadata, budget) },
        ...body.filter(({ number }) => number !== 1).map((field) => guess(field, 0, budget)),
      ],
    };
  } catch (error) {
    if (error instanceof RangeError) return null;
    throw error;
  }
}

/**
 * Flattens the fields into `path: value` lines, so that a line diff shows which fields differ.
 * @param {Field[]} fields
 * @returns {string[]}
 */
export function paths(fields, parent = "") {
  /** @type {Map<string, number>} */
  const seen = new Map();
  return fields.flatMap(({ name, value }) => {
    const index = seen.get(name) ?? 0;
    seen.set(name, index + 1);
    const path = parent + name.slice(0, 320) + (index > 0 ? `[${index}]` : "");
    return Array.isArray(value) ? paths(value, `${path}.`)
      : value.split("\n").map((line) => `${path}: ${line}`);
  });
}

/**
 * @param {Field} field
 * @returns {Tree}
 */
const branch = ({ name, value }) => (Array.isArray(value)
  ? h("details", { open: name !== "managedFields" },
    h("summary.name", {}, name), h("div.inner", {}, value.map(branch)))
  : h("div", {}, h("span.name", {}, name), ": ",
    h("span", { class: value.startsWith('"') ? "string" : "atom" }, value)));

/** @param {KubernetesObject} object */
export const objectBox = ({ summary, fields }) => h("div.stack.close.object", {},
  facts(summary.filter(([, text]) => text !== "")),
  h("div.value.tree.mono", { tabindex: 0, role: "region", "aria-label": "Value" },
    fields.map(branch)));

/** @param {Bytes} value */
export function encryptionNotice(value) {
  const [, provider, key] = /^k8s:enc:(\w{1,32}):v\d+:([ -9;-~]{0,128}):/.exec(value) ?? [];
  return provider && h("p.notice.calm", {}, `Kubernetes has encrypted this value (${provider}, `
    + `"${key}"). Only the API server can read it.`);
}
