// Follows the events of one name over a server-sent event stream.
import { redraw, retain } from "./view.js";

const MAX_EVENTS = 200;
const RECONNECT_INTERVAL_MS = 5000;

/**
 * Return an object with the name's latest `events`, newest first. `hasGaps` is set if older ones are gone, and
 * `isInterrupted` while the stream is not open.
 */
export function followEvents(query) {
  return retain(`events ${query}`, () => new EventLog(query));
}

class EventLog {
  events = [];
  hasGaps = false;
  isInterrupted = false;
  #query;
  #revision = 0;
  #source = null;
  #timer;

  constructor(query) {
    this.#query = query;
    this.#timer = setInterval(this.#sync, RECONNECT_INTERVAL_MS);
    document.addEventListener("visibilitychange", this.#sync);
    this.#sync();
  }

  /** Browsers allow only six connections per host, so only visible tabs keep their stream open. */
  #sync = () => {
    if (document.hidden) this.#source?.close();
    else if (!this.#source || this.#source.readyState === EventSource.CLOSED) this.#connect();
  };

  #connect() {
    this.#source = new EventSource(`api/events?${this.#query}&since=${this.#revision}`);
    for (const type of ["open", "error"]) {
      this.#source.addEventListener(type, () => {
        this.isInterrupted = type === "error";
        redraw();
      });
    }
    this.#listen("missed", () => (this.hasGaps = true));
    this.#listen("event", (event) => {
      if (event.kind === "renewed") return; // renewals would drown out everything else
      this.events.unshift(event);
      this.events.splice(MAX_EVENTS);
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
    document.removeEventListener("visibilitychange", this.#sync);
    this.#source?.close();
  }
}
