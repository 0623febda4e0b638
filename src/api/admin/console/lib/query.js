// Data that a view reads from the member, and reads again when it may have changed.

import { redraw } from "./dom.js";
import { reason } from "./format.js";

/** The pause after a read is this many times its duration, which bounds the member's load. */
const PAUSE_FACTOR = 5;
const RETRY_MS = 2000;

/** @template T */
export class Query {
  /** @type {T | undefined} */
  value;
  error = "";
  /** @type {string | undefined} */
  #subject;
  /** @type {unknown} */
  #version;
  #notBefore = 0;
  /** The number of the latest load. The results of earlier loads are discarded. */
  #run = 0;
  #pauseFactor;

  constructor(pauseFactor = PAUSE_FACTOR) {
    this.#pauseFactor = pauseFactor;
  }

  /**
   * Returns the cached value, and starts a reload if it is stale. Call this on every redraw.
   * @param {string} subject identifies the data; a change discards the cached value
   * @param {unknown} version the value is read again when this changes
   * @param {(isWanted: () => boolean) => Promise<T>} load
   */
  read(subject, version, load) {
    if (subject !== this.#subject) {
      [this.#subject, this.value, this.error] = [subject, undefined, ""];
      this.expire();
    }
    if ((version !== this.#version || this.error) && performance.now() >= this.#notBefore) {
      this.#version = version;
      void this.#load(load);
    }
    return this.value;
  }

  /** Makes the next `read` load at once. */
  expire() {
    [this.#version, this.#notBefore] = [Symbol("expired"), 0];
  }

  /** @param {(isWanted: () => boolean) => Promise<T>} load */
  async #load(load) {
    this.#run += 1;
    this.#notBefore = Infinity;
    const [run, began] = [this.#run, performance.now()];
    const isWanted = () => run === this.#run;
    const [value, error] = await load(isWanted).then(
      (loaded) => /** @type {const} */ ([loaded, ""]),
      (failure) => /** @type {const} */ ([this.value, reason(failure)]));
    if (!isWanted()) return;
    [this.value, this.error] = [value, error];
    const now = performance.now();
    this.#notBefore = now + (error ? RETRY_MS : this.#pauseFactor * (now - began));
    redraw();
  }
}
