// Looks up a name in the history of holds and waits.
import { pathsEqual } from "./paths.js";
import { poll } from "./poll.js";
import { buildQuery } from "./urls.js";

/** The leader scans its whole history, so these queries are repeated less often than others. */
const INTERVAL_MS = 10_000;
const WINDOW_S = 365 * 86_400;
const MAX_LANES = 20;

const isOpenHold = ({ kind, end_ms }) => kind === "hold" && end_ms === null;

/** Poll the lanes of a name and of those above and below it. `key` is as for `poll`. */
export function pollHistory(params, key) {
  const query = buildQuery({ ...params, window: WINDOW_S, lanes: MAX_LANES });
  return poll(`timeline?${query}`, { key, intervalMs: INTERVAL_MS, isOptional: true });
}

/** Return the { namespace, path, isHeld } of each of these paths, in every namespace that has used it. */
export function findUses(paths) {
  return paths.flatMap((path, index) => {
    const lanes = pollHistory({ path, everywhere: 1 }, `uses ${index}`).data?.lanes ?? [];
    const exact = lanes.filter((lane) => pathsEqual(lane.path, path));
    return exact.map(({ namespace, intervals }) => ({ namespace, path, isHeld: intervals.some(isOpenHold) }));
  });
}
