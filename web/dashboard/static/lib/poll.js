// Keeps API responses up to date for as long as a view uses them and the tab is visible.
import { request } from "./api.js";
import { redraw, retain } from "./view.js";

const DEFAULT_INTERVAL_MS = 2000;
/** The pause between requests while the URL keeps changing, as it does when the user types or drags. */
const THROTTLE_MS = 200;

const pollers = new Set();

/**
 * Poll `api/${path}`, and return an object with the latest `data` and `error`. Both are null at first.
 * Calls that share a `key` share one poller, which keeps its old data until the new path has loaded.
 */
export function poll(path, { key = path, intervalMs = DEFAULT_INTERVAL_MS } = {}) {
  const poller = retain(`poll ${key}`, () => new Poller(intervalMs));
  poller.setPath(path);
  return poller;
}

export function refreshAll() {
  for (const poller of pollers) poller.refresh();
}

class Poller {
  data = null;
  error = null;
  updatedAt = null;
  #intervalMs;
  #path = null;
  #dataPath = null;
  #isBusy = false;
  #timer = null;
  #controller = new AbortController();

  constructor(intervalMs) {
    this.#intervalMs = intervalMs;
    pollers.add(this);
  }

  setPath(path) {
    if (path === this.#path) return;
    this.#path = path;
    this.refresh();
  }

  async refresh() {
    if (this.#isBusy || document.hidden || !pollers.has(this)) return;
    clearTimeout(this.#timer);
    const path = this.#path;
    this.#isBusy = true;
    await this.#load(path);
    redraw();
    await new Promise((resolve) => setTimeout(resolve, THROTTLE_MS));
    this.#isBusy = false;
    this.#timer = setTimeout(() => this.refresh(), path === this.#path ? this.#intervalMs - THROTTLE_MS : 0);
  }

  async #load(path) {
    try {
      this.data = await request(`api/${path}`, { signal: this.#controller.signal });
      this.error = null;
      this.updatedAt = Date.now();
      this.#dataPath = path;
    } catch (error) {
      this.error = error;
      // During an outage, the last known state is still useful. It is not if it answered a different query.
      const isOutage = error.status === 0 || error.status >= 500;
      if (!isOutage || path !== this.#dataPath) this.data = null;
    }
  }

  dispose() {
    pollers.delete(this);
    this.#controller.abort();
  }
}

document.addEventListener("visibilitychange", refreshAll);
