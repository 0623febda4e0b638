// Takes data out of the page: to the clipboard, or into a file.

import { act, h, redraw } from "./dom.js";

const NOTICE_MS = 1500;
const DOWNLOAD_MS = 60000;

let last = { name: "", outcome: "" };

/** @param {string} text */
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text).then(() => true, () => false);
  // Fall back to `execCommand`: over plain HTTP, only localhost has `navigator.clipboard`.
  document.addEventListener("copy", (event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  }, { once: true });
  return document.execCommand("copy");
}

/**
 * @param {string} name unique on the page
 * @param {() => string} text
 */
export const copyButton = (name, text, caption = name) => h("button.quiet", {
  type: "button",
  "aria-label": name,
  onclick: act(async () => {
    const notice = { name, outcome: await copy(text()) ? "Copied" : "Not copied" };
    last = notice;
    setTimeout(() => { notice.name = ""; redraw(); }, NOTICE_MS);
  }),
}, last.name === name ? last.outcome : caption);

/**
 * @param {string} extension
 * @param {BlobPart[]} parts
 * @returns {string} the name of the file
 */
export function saveFile(extension, parts) {
  const link = document.createElement("a");
  link.download = `raft-node-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.${extension}`;
  link.href = URL.createObjectURL(new Blob(parts));
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), DOWNLOAD_MS);
  return link.download;
}
