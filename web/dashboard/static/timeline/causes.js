// Explains a wait from the history alone, which still works after the wait has ended.
import { pathsEqual, pathsOverlap } from "../lib/paths.js";

const overlapMs = (a, b) => Math.min(a.end, b.end) - Math.max(a.start, b.start);

/**
 * Return the `holds` in `lanes` that delayed a wait, directly or by blocking a waiter ahead of it, as
 * { hold, durationMs } and longest first. `unexplainedMs` is the part of the wait that none of them accounts for.
 */
export function explainWait(wait, lanes) {
  const bars = lanes
    .flatMap((lane) => lane.items)
    .filter((item) => !item.isMarker && item.namespace === wait.namespace);
  const concurrent = bars.filter((bar) => overlapMs(bar, wait) > 0);
  const waits = Map.groupBy(
    concurrent.filter((bar) => bar.kind === "wait"),
    (bar) => bar.claim,
  );
  const waitingClaims = new Set([wait.claim]);
  const delays = [];
  // Iterating over a set also visits the entries that are added along the way.
  for (const claim of waitingClaims) {
    for (const blocked of waits.get(claim) ?? []) {
      for (const bar of concurrent.filter((other) => blocks(other, blocked))) {
        if (bar.kind === "hold") delays.push({ hold: bar, ...intersect(bar, blocked, wait) });
        else waitingClaims.add(bar.claim);
      }
    }
  }
  const holds = [...Map.groupBy(delays, ({ hold }) => hold.claim).values()]
    .map((spans) => ({ hold: spans[0].hold, durationMs: coveredMs(spans) }))
    .filter(({ durationMs }) => durationMs > 0)
    .sort((a, b) => b.durationMs - a.durationMs);
  return { holds, unexplainedMs: wait.end - wait.start - coveredMs(delays) };
}

function intersect(...spans) {
  return { start: Math.max(...spans.map(({ start }) => start)), end: Math.min(...spans.map(({ end }) => end)) };
}

/** Return the length of the union of some spans of time. */
function coveredMs(spans) {
  let total = 0;
  let coveredUntil = -Infinity;
  for (const { start, end } of spans.toSorted((a, b) => a.start - b.start)) {
    total += Math.max(0, end - Math.max(start, coveredUntil));
    coveredUntil = Math.max(coveredUntil, end);
  }
  return total;
}

function blocks(bar, wait) {
  const isAhead = bar.kind === "hold" || bar.claim < wait.claim;
  if (!isAhead || bar.mode === "observe" || overlapMs(bar, wait) <= 0) return false;
  if (bar.mode === "count" && wait.mode === "count") return pathsEqual(bar.path, wait.path);
  return (bar.mode === "write" || wait.mode === "write") && pathsOverlap(bar.path, wait.path);
}
