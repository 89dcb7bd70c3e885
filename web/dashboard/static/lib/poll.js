// Keeps API responses up to date for as long as a view uses them and the tab is visible.
import { requestWithAge } from "./api.js";
import { redraw, retain } from "./view.js";

const ROUND_INTERVAL_MS = 1500;
/** How long the responses of a round wait for the slowest one. */
const ROUND_WAIT_MS = 1000;
/** The pause between requests while the URL keeps changing, as it does when the user types or drags. */
const THROTTLE_MS = 200;
/** How late a refresh may be before its data counts as stale. */
const GRACE_MS = 3000;
const RETRY_MS = 3000;
const STALE_CHECK_INTERVAL_MS = 250;

const pollers = new Set();
let outage = { isServerDown: false, isClusterDown: false };

/**
 * Poll `api/${path}`, and return an object with the latest `data` and `error`. Both are null at first.
 * Calls that share a `key` share one poller, which keeps its old data until the new path has loaded.
 * Pollers without an `intervalMs` of their own refresh together, so that the panels of a page change at once.
 * `needsLeader` is false for a route that still responds while the cluster is unavailable.
 * `isOptional` is true for hints that the page is complete without, and that a restricted key may be refused.
 * A refused hint is not requested again, because a steady stream of refusals fires an alert.
 */
export function poll(path, { key = path, intervalMs = null, needsLeader = true, isOptional = false } = {}) {
  const poller = retain(`poll ${key}`, () => new Poller(intervalMs, needsLeader, isOptional));
  poller.setPath(path);
  return poller;
}

export function refreshAll() {
  for (const poller of pollers) poller.refresh();
}

export function isLoggedOut() {
  return [...pollers].some(({ error }) => error?.status === 401);
}

/** Return the error of a request that the page needs, if one was refused for lack of a right. */
export function findMissingRight() {
  return [...pollers].find(({ error, isOptional }) => !isOptional && error?.status === 403)?.error;
}

/** Mark all data as stale by the poller of the cluster's `health`, without waiting for each request to fail. */
export function noteHealth(health) {
  const isServerDown = health.error !== null || health.isUnanswered;
  outage = { isServerDown, isClusterDown: isServerDown || health.data?.healthy === false };
}

export function isClusterDown() {
  return outage.isClusterDown;
}

function isOutage(error) {
  return error !== null && (error.status === 0 || error.status >= 500);
}

class Poller {
  data = null;
  error = null;
  /** When the server read the data, which is earlier than its arrival if it came from the server's cache. */
  updatedAt = null;
  #arrivedAt = null;
  #tookMs = 0;
  #intervalMs;
  #needsLeader;
  #path = null;
  #dataPath = null;
  #refusedPath = null;
  #isBusy = false;
  #askedAt = null;
  #timer = null;
  #controller = new AbortController();

  constructor(intervalMs, needsLeader, isOptional) {
    this.isOptional = isOptional;
    this.#intervalMs = intervalMs;
    this.#needsLeader = needsLeader;
    pollers.add(this);
  }

  get isStale() {
    return this.error !== null || this.#isOld || (this.#needsLeader ? outage.isClusterDown : outage.isServerDown);
  }

  /** Whether the server has reused an old result on purpose, as it does to spare the leader of a busy cluster. */
  get isReused() {
    return this.#arrivedAt - this.updatedAt > GRACE_MS;
  }

  /**
   * Data also gets old while the tab is hidden or the computer sleeps, when no request is overdue.
   * The interval begins when a response arrives, and the next request will probably take as long as the last.
   */
  get #isOld() {
    const intervalMs = this.#intervalMs ?? ROUND_INTERVAL_MS + ROUND_WAIT_MS;
    return this.#arrivedAt !== null && Date.now() - this.#arrivedAt > intervalMs + this.#tookMs + GRACE_MS;
  }

  get isUnanswered() {
    return this.#askedAt !== null && Date.now() - this.#askedAt > GRACE_MS;
  }

  get isDueInRound() {
    return this.#intervalMs === null && !this.#isBusy;
  }

  setPath(path) {
    if (path === this.#path) return;
    this.#path = path;
    if (!this.#isBusy) this.refresh();
  }

  async refresh() {
    (await this.load())();
  }

  /**
   * Request the data, and return a function that shows the response.
   * A request in progress is abandoned, because its response may predate a change.
   */
  async load() {
    if (document.hidden || !pollers.has(this) || this.#path === this.#refusedPath) return () => {};
    clearTimeout(this.#timer);
    this.#controller.abort();
    const { signal } = (this.#controller = new AbortController());
    const path = this.#path;
    const priority = this.#needsLeader ? "low" : "high"; // the health gets the next free connection
    this.#isBusy = true;
    this.#askedAt ??= Date.now();
    const sentAt = Date.now();
    const response = await requestWithAge(`api/${path}`, { signal, priority }).catch((error) => ({ error }));
    return () => {
      if (signal.aborted) return;
      this.#store(path, response, sentAt);
      redraw();
      this.#timer = setTimeout(() => this.#scheduleNext(path), THROTTLE_MS);
    };
  }

  #store(path, { data, ageMs, error = null }, sentAt) {
    this.error = error;
    this.#askedAt = null;
    // A key that the nodes reject altogether has the same status, but the page recovers once they accept it.
    this.#refusedPath = this.isOptional && error?.code === "not_allowed" ? path : null;
    if (!error) {
      this.#arrivedAt = Date.now();
      this.#tookMs = this.#arrivedAt - sentAt;
      [this.data, this.#dataPath, this.updatedAt] = [data, path, this.#arrivedAt - ageMs];
      return;
    }
    // During an outage, the last known state is still useful. It is not if it answered a different query.
    if (!isOutage(error) || path !== this.#dataPath) this.data = null;
  }

  #scheduleNext(loadedPath) {
    this.#isBusy = false;
    if (loadedPath !== this.#path) this.refresh();
    else if (this.#intervalMs !== null) this.#timer = setTimeout(() => this.refresh(), this.#pauseMs - THROTTLE_MS);
  }

  /** What an outage has interrupted is tried again soon, however rarely it is read otherwise. */
  get #pauseMs() {
    return isOutage(this.error) ? Math.min(this.#intervalMs, RETRY_MS) : this.#intervalMs;
  }

  dispose() {
    pollers.delete(this);
    this.#controller.abort();
  }
}

async function refreshInRounds() {
  const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
  for (;;) {
    await pause(ROUND_INTERVAL_MS);
    const loads = [...pollers].filter((poller) => poller.isDueInRound).map((poller) => poller.load());
    await Promise.race([Promise.all(loads), pause(ROUND_WAIT_MS)]);
    for (const load of loads) load.then((show) => show());
  }
}

/** Redraw only if something has turned stale, because a page with a large timeline takes a while to draw. */
function redrawWhenStale() {
  let previous = "";
  const check = () => {
    const current = [...pollers].map((poller) => [poller.isStale, poller.isUnanswered]).join();
    if (current !== previous) redraw();
    previous = current;
  };
  setInterval(check, STALE_CHECK_INTERVAL_MS);
  document.addEventListener("visibilitychange", check);
}

document.addEventListener("visibilitychange", refreshAll);
redrawWhenStale();
refreshInRounds();
