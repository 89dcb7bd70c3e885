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

/** Format a path as /users/42, and a single segment as it is, or in quotes if it could be taken for a path. */
export function formatPath(path) {
  if (path.length === 1) return path[0].includes("/") ? `'${escapeInvisible(path[0])}'` : escapeInvisible(path[0]);
  return escapeInvisible(`/${path.map((segment) => segment.replace(/[\\/]/g, "\\$&")).join("/")}`);
}

/** The first group is ordinary spelling, as in `core/text.py`. The rest cannot be seen, or looks like a plain space. */
const INVISIBLE = new RegExp(
  String.raw`((?<=\S)\u3000+(?=\S)|(?<=[\u0600-\u0dff])[\u200c\u200d](?=[\u0600-\u0dff])` +
    String.raw`|(?<=[\u2600-\u2bff\ufe0f\u{1f000}-\u{1faff}])\u200d(?=[\u2600-\u2bff\u{1f000}-\u{1faff}]))` +
    String.raw`|(?! )[\p{C}\p{Z}]|^ | $`,
  "gu",
);
const ESCAPE = /\\(?:x[\da-f]{2}|u(?!d[89a-f])[\da-f]{4}|U00(?:0[\da-f]|10)[\da-f]{4})/g;

/**
 * Escape what would make two names look alike or reorder the text around them, in the notation of the CLI.
 * Several spaces in a row stay, so put the result in a link, a `bdi` or `plainText`, where they do not collapse.
 */
export function escapeInvisible(text) {
  const protect = (found) => (unescapeInvisible(found) === found ? found : `\\x5c${found.slice(1)}`);
  return text.replace(ESCAPE, protect).replace(INVISIBLE, (character, ordinary) => {
    const code = character.codePointAt(0);
    const [prefix, digits] = code > 0xffff ? ["U", 8] : code > 0xff ? ["u", 4] : ["x", 2];
    return ordinary ?? `\\${prefix}${code.toString(16).padStart(digits, "0")}`;
  });
}

/** Undo `escapeInvisible`. Other backslashes, as in bin\x64, are text. */
export function unescapeInvisible(text) {
  return text.replace(ESCAPE, (escape) => {
    const character = String.fromCodePoint(parseInt(escape.slice(2), 16));
    return /[\p{C}\p{Z}\\]/u.test(character) ? character : escape;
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
