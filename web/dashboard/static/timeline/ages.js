// The ages of current claims in real time, as the timeline draws them.
// The API's `held_for` is on the lease clock, which stands still during an outage.
import { poll } from "../lib/poll.js";
import { buildQuery, lockKey } from "../lib/urls.js";
import { MAX_LANES } from "./range.js";

/** A timeline makes the leader scan its history, so one that only provides the ages is read less often. */
const INTERVAL_MS = 10_000;

let open = [];

export function pollPresent(scope) {
  const query = buildQuery({ ...scope, window: 1, lanes: MAX_LANES });
  return poll(`timeline?${query}`, { intervalMs: INTERVAL_MS, isOptional: true });
}

/** Take the page's ages from a poller of a timeline that ends now. A page calls this before it renders any age. */
export function takeAgesFrom({ data, updatedAt }) {
  const nowMs = data?.now_ms + (Date.now() - updatedAt); // the timeline may be ten seconds old
  open = (data?.lanes ?? []).flatMap((lane) =>
    lane.intervals
      .filter(({ end_ms }) => end_ms === null)
      .map(({ claim, kind, start_ms }) => ({ lane, claim, kind, age: (nowMs - start_ms) / 1000 })),
  );
}

/** Return for how many seconds a lease has been held, or a claim has waited. */
export function getClaimAge({ claim, waiting, held_for }) {
  const kind = waiting ? "wait" : "hold";
  return Math.max(held_for, open.find((each) => each.claim === claim && each.kind === kind)?.age ?? 0);
}

export function getLongestWait(queue) {
  const waits = open.filter(({ kind, lane }) => kind === "wait" && lockKey(lane) === lockKey(queue));
  return Math.max(queue.longest, ...waits.map(({ age }) => age));
}
