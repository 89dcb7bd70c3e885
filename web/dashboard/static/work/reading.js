// The server's latest reading of the work, and how far it can be trusted. Silence must never look like good news.
import { message } from "../components/values.js";
import { formatDuration } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { buildQuery } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";

/** The work has its own interval, because the other panels must not wait for the server's first reading. */
const INTERVAL_MS = 2000;
/** The server reads at least once a minute, so an older reading means that several in a row have failed. */
const MAX_AGE_S = 180;

/** `scope` may have a `namespace` and a `path`. */
export function pollWork(scope, { isOptional = false } = {}) {
  return poll(`work?${buildQuery(scope)}`, { intervalMs: INTERVAL_MS, isOptional });
}

/** Return the seconds since the reading began. They keep growing while the server does not respond. */
export function getAge({ data, updatedAt }) {
  return data.age + (Date.now() - updatedAt) / 1000;
}

export function isOld(reading) {
  return getAge(reading) > MAX_AGE_S;
}

/** Return whether there may be work, or trouble, that the reading does not show. */
export function mayHaveOmissions(reading) {
  return !reading.data?.complete || reading.isStale || isOld(reading);
}

function formatAge(reading) {
  return formatDuration(Math.ceil(getAge(reading)));
}

export function describeAge(reading) {
  return `Read ${formatAge(reading)} ago`;
}

/** Warn of a reading that is old or incomplete. The age is outside the alert, or each update would be announced. */
export function readingWarnings(reading) {
  if (!reading.data) return nothing;
  const { complete, gaps } = reading.data;
  const old = html`
    <div class="reading-warning">
      <b role="alert">The reading of the work is out of date.</b>
      It is ${formatAge(reading)} old, and any job or spread may have stopped since.
    </div>
  `;
  const incomplete = html`
    <div class="reading-warning">
      <b role="alert">The reading of the work is incomplete.</b> Work that needs attention may be missing.
      <ul>${gaps.map((gap) => html`<li>${message(gap)}</li>`)}</ul>
    </div>
  `;
  return html`${isOld(reading) ? old : nothing}${complete ? nothing : incomplete}`;
}
