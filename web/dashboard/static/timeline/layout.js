// Arranges the API's timeline into lanes of items: holds at the top of a lane, waits below them, and markers.
import { getOutcome } from "../lib/format.js";
import { lockKey } from "../lib/urls.js";

const LEADER_LANE = "leader";

/**
 * Return the lanes to draw. Each has `items` in time order, and each item has a unique `key`, a `kind`, a `start`,
 * an `end` and, unless it is a marker, a `row`. Bars that do not fit in `maxRows` are counted in `overflow`.
 * A bar stays in the row that it had in `previousLanes`, so that it does not jump when older bars scroll out of view.
 */
export function layOut(data, range, maxRows, previousLanes) {
  const previousRows = new Map(previousLanes.flatMap((lane) => lane.items.map((item) => [item.key, item.row])));
  const isVisible = (item) => item.end >= range.start && item.start <= range.end;
  const markers = Map.groupBy(data.markers, (marker) => (marker.path ? lockKey(marker) : LEADER_LANE));
  const getMarkers = (laneKey) =>
    (markers.get(laneKey) ?? []).map((marker) => toMarker(marker, laneKey)).filter(isVisible);
  const lanes = data.lanes.map((lock) => {
    const key = lockKey(lock);
    const bars = lock.intervals.map((interval) => toBar(interval, lock, data.now_ms)).filter(isVisible);
    const [holds, waits] = ["hold", "wait"].map((kind) =>
      stack(
        bars.filter((bar) => bar.kind === kind),
        maxRows,
        previousRows,
      ),
    );
    const items = [...holds.bars, ...waits.bars, ...getMarkers(key)].sort((a, b) => a.start - b.start);
    const overflow = bars.length - holds.bars.length - waits.bars.length;
    return { key, lock, items, overflow, holdRows: Math.max(1, holds.rows), waitRows: waits.rows };
  });
  const leaderChanges = getMarkers(LEADER_LANE);
  const leaderLane = { key: LEADER_LANE, lock: null, items: leaderChanges, overflow: 0, holdRows: 1, waitRows: 0 };
  return leaderChanges.length ? [...lanes, leaderLane] : lanes;
}

function toBar(interval, lock, now) {
  const key = `${interval.kind} ${interval.claim} ${interval.holder} ${lockKey(lock)}`;
  return {
    ...interval,
    key,
    namespace: lock.namespace,
    path: lock.path,
    start: interval.start_ms,
    end: interval.end_ms ?? now,
  };
}

function toMarker(marker, laneKey) {
  const key = `${marker.kind} ${marker.token ?? marker.time_ms} ${laneKey}`;
  return { ...marker, key, kind: getOutcome(marker), isMarker: true, start: marker.time_ms, end: marker.time_ms };
}

/** Assign rows so that no two bars overlap. Bars must be sorted by their start. */
function stack(bars, maxRows, previousRows) {
  const rowEnds = new Array(maxRows).fill(-Infinity);
  const placed = [];
  for (const bar of bars) {
    const previous = previousRows.get(bar.key);
    // A writer excludes all other holders, so it always belongs in the first row.
    const canStay = rowEnds[previous] <= bar.start && !(bar.kind === "hold" && bar.mode === "write");
    const row = canStay ? previous : rowEnds.findIndex((end) => end <= bar.start);
    if (row < 0) continue;
    rowEnds[row] = bar.end;
    placed.push({ ...bar, row });
  }
  const usedRows = [...rowEnds.keys()].filter((row) => rowEnds[row] > -Infinity);
  return { bars: placed.map((bar) => ({ ...bar, row: usedRows.indexOf(bar.row) })), rows: usedRows.length };
}
