// The visible time range, which is stored in the URL: `window` in seconds if it is live, or else `from` and `to`.
import { formatDuration } from "../lib/format.js";
import { getParam, replaceParams } from "../lib/router.js";

const DEFAULT_WINDOW_S = 300;
const MIN_SPAN_MS = 1000;
export const MAX_SPAN_MS = 7 * 86_400_000;
const MAX_TIME_MS = Date.UTC(9999, 0);

export const MAX_LANES = 100;

const clampSpan = (span) => Math.min(MAX_SPAN_MS, Math.max(MIN_SPAN_MS, span));

/** Return { start, end, span, isLive } in milliseconds. A live range ends at `now`. */
export function getRange(now = 0) {
  const [from, to] = ["from", "to"].map((name) => Math.round(Number(getParam(name))));
  const isLive = !(from > 0 && to > from && to < MAX_TIME_MS);
  const span = clampSpan(isLive ? 1000 * Math.round(Number(getParam("window")) || DEFAULT_WINDOW_S) : to - from);
  const end = isLive ? now : to;
  return { start: end - span, end, span, isLive };
}

/** Return the API parameters for the range. Those of a live range never change, so the server can cache the result. */
export function rangeQuery() {
  const { start, end, span, isLive } = getRange();
  return isLive ? { window: span / 1000 } : { start_ms: start, end_ms: end };
}

/** Return the URL parameters that carry the range over to another page. */
export function rangeParams() {
  return { window: getParam("window"), from: getParam("from"), to: getParam("to") };
}

export function liveParams(span) {
  return { window: Math.round(span / 1000), from: null, to: null };
}

/** Return the URL parameters for the range from `start` to `end`, extended by a margin on both sides. */
export function fixedParams(start, end, margin) {
  return { window: null, from: start - margin, to: end + margin };
}

export function describeRange() {
  const { span, isLive } = getRange();
  return `${isLive ? "last" : "selected"} ${formatDuration(span / 1000)}`;
}

export function goLive() {
  replaceParams(liveParams(getRange().span));
}

/** Stop following the present. */
export function freeze(start, span) {
  replaceParams({ window: null, from: Math.round(start), to: Math.round(start) + Math.round(span) });
}

/** Show the range that begins at `start`, or the live range if that would reach the present. */
export function moveTo(start, span, now) {
  if (start + span >= now) replaceParams(liveParams(span));
  else freeze(Math.max(1, start), span);
}

/** Move by a fraction of the visible range. */
export function pan(fraction, now) {
  const { start, span } = getRange(now);
  moveTo(start + fraction * span, span, now);
}

/** Scale the range around `anchor`, a position from 0 to 1. By default, a live range stays live. */
export function zoom(factor, now, anchor = getRange().isLive ? 1 : 0.5) {
  const { start, end, span } = getRange(now);
  const newSpan = clampSpan(span * factor);
  moveTo(anchor === 1 ? end - newSpan : start + anchor * (span - newSpan), newSpan, now);
}

/** Return the position of a time within a range, as a percentage from 0 to 100. */
export function toPercent(time, { start, span }) {
  return Math.min(100, Math.max(0, (100 * (time - start)) / span));
}
