// Turns values into text.

const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });
const FRACTION = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const DAY = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/** Format a number, without ever rounding a small one to zero: 1,234.57 or 0.0033. */
export function formatNumber(number) {
  return (number < 1 ? FRACTION : NUMBER).format(number);
}

/** Format a count with its noun: 1 unit, 2 units. */
export function formatCount(count, noun) {
  return `${formatNumber(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/** Format a number of seconds: 80 ms, 2.5 s, 45 s, 12 min, 2 h 5 min, 4 d 1 h. */
export function formatDuration(duration) {
  if (duration <= 0) return "0 s";
  if (duration < 0.9995) return `${Math.round(duration * 1000)} ms`;
  if (duration < 10) return `${Number(duration.toFixed(1))} s`;
  const seconds = Math.round(duration);
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  const join = (major, minor, unit) => (minor ? `${major} ${minor} ${unit}` : major);
  if (seconds < 60) return `${seconds} s`;
  if (minutes < 10) return join(`${minutes} min`, seconds % 60, "s");
  if (minutes < 60) return `${minutes} min`;
  if (hours < 24) return join(`${hours} h`, minutes % 60, "min");
  return join(`${Math.floor(hours / 24)} d`, hours % 24, "h");
}

/** Format a number of bytes: 512 MiB, 77.5 GiB. */
export function formatSize(bytes) {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${NUMBER.format(Number((bytes / 1024 ** power).toFixed(1)))} ${units[power]}`;
}

/** Format the local time of day as 14:05:09. */
export function formatClock(timeMs) {
  return new Date(timeMs).toTimeString().slice(0, 8);
}

export function formatDay(timeMs) {
  return DAY.format(timeMs);
}

/** Format a timestamp in local time, omitting the date if it is today. */
export function formatTime(timeMs) {
  const isToday = new Date(timeMs).toDateString() === new Date().toDateString();
  return isToday ? formatClock(timeMs) : `${formatDay(timeMs)}, ${formatClock(timeMs)}`;
}

/** Format a single-segment path as a plain name, and any other path as /users/42. */
export function formatPath(path) {
  return escapeInvisible(path.length === 1 ? path[0] : `/${path.join("/")}`);
}

/**
 * Escape what would make two names look alike or reorder the text around them, in the notation of the CLI.
 * That includes every space that a browser would collapse or drop.
 */
export function escapeInvisible(text) {
  return text.replace(/(?! )[\p{C}\p{Z}]|(?<=^| ) | (?= |$)/gu, (character) => {
    const code = character.codePointAt(0);
    const [prefix, digits] = code > 0xffff ? ["U", 8] : code > 0xff ? ["u", 4] : ["x", 2];
    return `\\${prefix}${code.toString(16).padStart(digits, "0")}`;
  });
}

/** Format the mode of a lease or an interval: write, read, observe or 2 units. */
export function formatMode({ mode, units }) {
  return mode === "count" ? formatCount(units, "unit") : mode;
}

/** Return how a claim ended. The API reports its holder's death as an expiry with a cause. */
export function getOutcome({ kind, outcome = kind, cause }) {
  return outcome === "expired" && cause === "holder_died" ? cause : outcome;
}

/** Format the outcome of an interval, or the kind of a marker or an event, followed by its reason if it has one. */
export function formatOutcome(record) {
  const outcome = getOutcome(record);
  if (outcome === "holder_died") return "holder died";
  if (outcome === "cancelled" && record.cause === "marked") return "got its permit";
  return outcome.replaceAll("_", " ") + (record.why ? `: ${record.why}` : "");
}
