// Explains a wait from the history alone, which still works after the wait has ended.
import { pathsEqual, pathsOverlap } from "../lib/paths.js";

const overlapMs = (a, b) => Math.min(a.end, b.end) - Math.max(a.start, b.start);

/**
 * Return the holds in `lanes` that delayed a wait, directly or by blocking a waiter ahead of it.
 * Each is returned as { hold, durationMs }, longest first.
 */
export function findBlockingHolds(wait, lanes) {
  const bars = lanes
    .flatMap((lane) => lane.items)
    .filter((item) => !item.isMarker && item.namespace === wait.namespace);
  const concurrent = bars.filter((bar) => overlapMs(bar, wait) > 0);
  const waits = Map.groupBy(
    concurrent.filter((bar) => bar.kind === "wait"),
    (bar) => bar.claim,
  );
  const waitingClaims = new Set([wait.claim]);
  const holds = new Map();
  // Iterating over a set also visits the entries that are added along the way.
  for (const claim of waitingClaims) {
    for (const blocked of waits.get(claim) ?? []) {
      for (const bar of concurrent.filter((other) => blocks(other, blocked))) {
        if (bar.kind === "hold") holds.set(bar.claim, bar);
        else waitingClaims.add(bar.claim);
      }
    }
  }
  const results = [...holds.values()].map((hold) => ({ hold, durationMs: overlapMs(hold, wait) }));
  return results.sort((a, b) => b.durationMs - a.durationMs);
}

function blocks(bar, wait) {
  const isAhead = bar.kind === "hold" || bar.claim < wait.claim;
  if (!isAhead || bar.mode === "observe" || overlapMs(bar, wait) <= 0) return false;
  if (bar.mode === "count" && wait.mode === "count") return pathsEqual(bar.path, wait.path);
  return (bar.mode === "write" || wait.mode === "write") && pathsOverlap(bar.path, wait.path);
}
