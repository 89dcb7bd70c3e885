// Chooses round local times for the labels of the time axis.
import { formatClock, formatDay } from "../lib/format.js";

const MINUTE_MS = 60_000;
const STEPS_MS = [
  ...[0.2, 0.5, 1, 2, 5, 10, 15, 30].map((seconds) => seconds * 1000),
  ...[1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440, 2880].map((minutes) => minutes * MINUTE_MS),
];

/** Return up to about `maxCount` ticks, as { time, label }. */
export function getTicks({ start, end, span }, maxCount) {
  const step = STEPS_MS.find((candidate) => span / candidate <= maxCount) ?? STEPS_MS.at(-1);
  const offset = new Date(end).getTimezoneOffset() * MINUTE_MS;
  const ticks = [];
  const margin = span / maxCount / 3.5; // half a label, which would be cut off at the edges
  for (let time = Math.ceil((start + margin - offset) / step) * step + offset; time <= end - margin; time += step) {
    ticks.push({ time, label: formatTick(time, step) });
  }
  return ticks;
}

function formatTick(time, step) {
  const clock = formatClock(time);
  if (step < 1000) return `${clock}.${new Date(time).getMilliseconds() / 100}`;
  if (step < MINUTE_MS) return clock;
  return clock === "00:00:00" ? formatDay(time) : clock.slice(0, 5);
}
