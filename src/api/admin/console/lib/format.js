// Numbers, sizes and times in words.

/** A non-breaking space, which keeps a number and its unit on one line. */
const SPACE = "\u00a0";

/** @param {number | bigint} number */
export const grouped = (number) =>
  (typeof number === "bigint" ? number : Math.round(number)).toLocaleString("en");

/**
 * @param {number | bigint} count
 * @param {string} noun
 */
export const counted = (count, noun, plural = `${noun}s`) =>
  `${grouped(count)} ${Number(count) === 1 ? noun : plural}`;

/** @param {number} bytes */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const unit = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return Number((bytes / 1024 ** unit).toFixed(1)) + SPACE + units[unit];
}

/**
 * Formats a long duration in its two largest units.
 * @param {number} ms
 */
export function duration(ms) {
  const s = Math.floor(Math.max(ms, 0) / 1000);
  const counts = [s / 86400, s / 3600 % 24, s / 60 % 60, s % 60].map(Math.floor);
  const first = s === 0 ? 3 : counts.findIndex((count) => count > 0);
  return ["d", "h", "min", "s"]
    .map((unit, at) => counts[at] + SPACE + unit)
    .filter((_, at) => at === first || (at === first + 1 && counts[at] > 0))
    .join(" ");
}

/**
 * Formats a duration in milliseconds, or in larger units from 10 s on.
 * @param {number} ms
 */
export function millis(ms) {
  if (ms >= 10000) return duration(ms);
  return `${ms < 10 ? Number(ms.toPrecision(2)) : grouped(ms)}${SPACE}ms`;
}

/**
 * The local time of day, with the date unless that is today's.
 * @param {number} ms since 1970
 */
export function clock(ms, now = new Date()) {
  const at = new Date(ms);
  const time = at.toTimeString().slice(0, 8);
  if (at.toDateString() === now.toDateString()) return time;
  const [month, day] = [at.getMonth() + 1, at.getDate()].map((n) => String(n).padStart(2, "0"));
  return `${at.getFullYear()}-${month}-${day} ${time}`;
}

/** @param {string[]} names */
export const listed = (names) => new Intl.ListFormat("en-GB").format(names);

/** @param {unknown} error */
export const reason = (error) => (error instanceof Error ? error.message : String(error));
