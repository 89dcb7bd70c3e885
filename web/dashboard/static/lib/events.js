// Fetches the latest events of one name, and then follows it over a server-sent event stream.
import { request } from "./api.js";
import { redraw, retain } from "./view.js";

const PAGE_SIZE = 200;
const RECONNECT_INTERVAL_MS = 5000;

/**
 * Return an object with the name's latest `events`, newest first. `hasGaps` is set if older ones are gone,
 * `isLoading` while older ones may still be found, and `isInterrupted` while events cannot be received.
 * If `hasOlder` is set, `showOlder` adds another page. After that, or after `pause`, the rows stay where they are, and
 * later events are only counted in `newerCount` until `showNewer` is called.
 */
export function followEvents(query) {
  return retain(`events ${query}`, () => new EventLog(query));
}

class EventLog {
  events = [];
  hasGaps = false;
  isLoading = true;
  isInterrupted = false;
  newerCount = 0;
  /** The latest events that are held back, newest first, or null unless the log is paused. */
  #newer = null;
  #query;
  #limit = PAGE_SIZE;
  /** Where the stream resumes, or null until the first page has arrived. */
  #revision = null;
  /** Where the search for older events continues. */
  #cursor = null;
  #fetching = null;
  #source = null;
  #timer;

  constructor(query) {
    this.#query = query;
    this.#timer = setInterval(this.#sync, RECONNECT_INTERVAL_MS);
    document.addEventListener("visibilitychange", this.#sync);
    this.#sync();
  }

  get hasOlder() {
    return this.#cursor !== null && !this.isLoading;
  }

  pause = () => {
    this.#newer ??= [];
  };

  showNewer = () => {
    this.events.unshift(...(this.#newer ?? []));
    [this.#newer, this.newerCount, this.#limit] = [null, 0, PAGE_SIZE];
    this.#trim();
    redraw();
  };

  showOlder = () => {
    this.pause();
    this.#limit += PAGE_SIZE;
    this.isLoading = true;
    this.#sync();
    redraw();
  };

  /** Browsers allow only six connections per host, so only visible tabs keep their stream open. */
  #sync = () => {
    if (document.hidden) return this.#source?.close();
    if (this.isLoading && !this.#fetching) this.#fetchOlder();
    if (this.#revision !== null && (!this.#source || this.#source.readyState === EventSource.CLOSED)) this.#connect();
  };

  /** A quiet name on a busy cluster takes several pages. After a failure, the timer tries again. */
  async #fetchOlder() {
    const { signal } = (this.#fetching = new AbortController());
    const cursor = this.#cursor ? `&cursor=${this.#cursor}` : "";
    const page = await request(`api/history?${this.#query}&limit=${PAGE_SIZE}${cursor}`, { signal }).catch(() => null);
    if (signal.aborted) return;
    this.#fetching = null;
    if (this.#revision === null) this.isInterrupted = !page;
    if (page) {
      this.events.push(...page.events);
      this.hasGaps ||= page.has_gaps;
      this.#revision ??= page.revision;
      this.#cursor = page.next;
      this.isLoading = page.next !== null && this.events.length < this.#limit;
      this.#trim();
      this.#sync();
    }
    redraw();
  }

  /** Drop the oldest events beyond the limit, and note where to find them again. */
  #trim() {
    const [dropped] = this.events.splice(this.#limit);
    if (!dropped) return;
    this.#stopFetching();
    this.#cursor = dropped.revision;
  }

  #stopFetching() {
    this.#fetching?.abort();
    this.#fetching = null;
    this.isLoading = false;
  }

  #connect() {
    this.#source = new EventSource(`api/events?${this.#query}&since=${this.#revision}`);
    for (const type of ["open", "error"]) {
      this.#source.addEventListener(type, () => {
        this.isInterrupted = type === "error";
        redraw();
      });
    }
    this.#listen("missed", () => (this.hasGaps = true));
    this.#listen("checkpoint", () => {});
    this.#listen("reset", () => {
      // The stream replays another cluster's history from its start.
      this.#stopFetching();
      [this.events, this.#newer, this.newerCount] = [[], null, 0];
      this.#cursor = null;
      this.hasGaps = false;
    });
    this.#listen("event", (event) => {
      if (event.kind === "renewed") return; // renewals would drown out everything else
      (this.#newer ?? this.events).unshift(event);
      if (!this.#newer) return this.#trim();
      this.newerCount += 1;
      this.#newer.splice(PAGE_SIZE + 1); // `showNewer` drops the extra one, and continues from it
    });
  }

  #listen(type, callback) {
    this.#source.addEventListener(type, (message) => {
      this.#revision = message.lastEventId;
      callback(JSON.parse(message.data));
      redraw();
    });
  }

  dispose() {
    clearInterval(this.#timer);
    this.#fetching?.abort();
    document.removeEventListener("visibilitychange", this.#sync);
    this.#source?.close();
  }
}
