// Keeps API responses up to date for as long as a view uses them and the tab is visible.
import { request } from "./api.js";
import { redraw, retain } from "./view.js";

const DEFAULT_INTERVAL_MS = 2000;
/** The pause between requests while the URL keeps changing, as it does when the user types or drags. */
const THROTTLE_MS = 200;

const pollers = new Set();
let isClusterDown = false;

/**
 * Poll `api/${path}`, and return an object with the latest `data` and `error`. Both are null at first.
 * Calls that share a `key` share one poller, which keeps its old data until the new path has loaded.
 * `needsLeader` is false for a route that still responds while the cluster is unavailable.
 */
export function poll(path, { key = path, intervalMs = DEFAULT_INTERVAL_MS, needsLeader = true } = {}) {
  const poller = retain(`poll ${key}`, () => new Poller(intervalMs, needsLeader));
  poller.setPath(path);
  return poller;
}

export function refreshAll() {
  for (const poller of pollers) poller.refresh();
}

/** Requests take many seconds to time out during an outage, so mark their data as stale without waiting for that. */
export function setClusterDown(isDown) {
  isClusterDown = isDown;
}

class Poller {
  data = null;
  error = null;
  updatedAt = null;
  #intervalMs;
  #needsLeader;
  #path = null;
  #dataPath = null;
  #isBusy = false;
  #timer = null;
  #controller = new AbortController();

  constructor(intervalMs, needsLeader) {
    this.#intervalMs = intervalMs;
    this.#needsLeader = needsLeader;
    pollers.add(this);
  }

  get isStale() {
    return this.error !== null || (this.#needsLeader && isClusterDown);
  }

  setPath(path) {
    if (path === this.#path) return;
    this.#path = path;
    if (!this.#isBusy) this.refresh();
  }

  /** Load the data now. A request in progress is abandoned, because its response may predate a change. */
  async refresh() {
    if (document.hidden || !pollers.has(this)) return;
    clearTimeout(this.#timer);
    this.#controller.abort();
    const { signal } = (this.#controller = new AbortController());
    const path = this.#path;
    this.#isBusy = true;
    await this.#load(path, signal);
    if (signal.aborted) return;
    redraw();
    this.#timer = setTimeout(() => {
      this.#isBusy = false;
      this.#timer = setTimeout(() => this.refresh(), path === this.#path ? this.#intervalMs - THROTTLE_MS : 0);
    }, THROTTLE_MS);
  }

  async #load(path, signal) {
    try {
      this.data = await request(`api/${path}`, { signal });
      this.error = null;
      this.updatedAt = Date.now();
      this.#dataPath = path;
    } catch (error) {
      if (signal.aborted) return;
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
