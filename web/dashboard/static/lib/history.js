// Looks up a name in the history of holds and waits.
import { pathsEqual } from "./paths.js";
import { poll } from "./poll.js";
import { buildQuery } from "./urls.js";

/** The leader scans its whole history, so these queries are repeated less often than others. */
const INTERVAL_MS = 10_000;
const WINDOW_S = 365 * 86_400;
const MAX_LANES = 20;

const isOpenHold = ({ kind, end_ms }) => kind === "hold" && end_ms === null;

/** Poll the lanes of a name and of those above and below it. */
export function pollHistory(params) {
  const query = buildQuery({ ...params, window: WINDOW_S, lanes: MAX_LANES });
  return poll(`timeline?${query}`, { intervalMs: INTERVAL_MS, isOptional: true });
}

/** Return the `uses` of these paths in every namespace, as { namespace, path, isHeld }, and the state of the lookup. */
export function findUses(paths) {
  const pollers = paths.map((path) => pollHistory({ path, everywhere: 1 }));
  const uses = pollers
    .flatMap(({ data }, index) => (data?.lanes ?? []).filter((lane) => pathsEqual(lane.path, paths[index])))
    .map(({ namespace, path, intervals }) => ({ namespace, path, isHeld: intervals.some(isOpenHold) }));
  const hasFailed = pollers.some(({ error }) => error);
  return { uses, hasFailed, isLoading: !hasFailed && pollers.some(({ data }) => !data) };
}
