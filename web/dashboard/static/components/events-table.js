// The events of a name, newest first.
import { formatCount, formatOutcome, formatTime } from "../lib/format.js";
import { isClusterDown } from "../lib/poll.js";
import { urlWith } from "../lib/router.js";
import { html, nothing } from "../lib/view.js";
import { fixedParams } from "../timeline/range.js";
import { TOKEN } from "./lease-columns.js";
import { card } from "./panel.js";
import { table } from "./table.js";
import { lockLink, nameText } from "./values.js";

const EVENT_MARGIN_MS = 30_000;

function momentLink(time) {
  const href = urlWith(fixedParams(time, time, EVENT_MARGIN_MS));
  const reveal = () => document.getElementById("timeline").scrollIntoView();
  return html`<a href=${href} title="Show in the timeline" data-in-place @click=${reveal}>${formatTime(time)}</a>`;
}

function olderEvents({ events, hasGaps, hasOlder, isLoading, showOlder }) {
  if (!events.length) return nothing;
  if (isLoading) return html`<p class="total">Loading older events…</p>`;
  if (!hasOlder) return hasGaps ? html`<p class="total">Some events are no longer retained.</p>` : nothing;
  return html`
    <p class="total">
      ${formatCount(events.length, "event")} shown. <button id="older" @click=${showOlder}>Show older</button>
    </p>
  `;
}

function newerEvents({ newerCount, showNewer }) {
  const onClick = () => {
    document.querySelector("#history .scrolls").scrollTop = 0;
    showNewer();
  };
  const text = `Show ${formatCount(newerCount, "newer event")}`;
  return newerCount ? html`<button id="newer" @click=${onClick}>${text}</button>` : nothing;
}

/** `hasNames` is true if the log also has the events of other names. */
export function eventsCard(log, hasNames) {
  return card("history", "Events", eventsTable(log, hasNames), newerEvents(log));
}

function eventsTable(log, hasNames) {
  const { events, hasGaps, isLoading, isInterrupted } = log;
  const columns = [
    { title: "Time", type: "shrink", cell: (event) => (event.time ? momentLink(Date.parse(event.time)) : nothing) },
    ...(hasNames ? [{ title: "Shard", cell: (event) => lockLink(event) }] : []),
    { title: "Event", cell: (event) => formatOutcome(event) },
    { title: "Holder", cell: (event) => nameText(event.holder) },
    TOKEN,
  ];
  const none = hasGaps ? "No events in the retained history." : "No events yet.";
  const empty = isLoading ? "Loading…" : none;
  const content = table({ columns, rows: events, key: (event) => event.revision, empty });
  const isStale = isInterrupted || isClusterDown(); // a stream whose server hangs reports no error
  const onScroll = ({ target }) => void (target.scrollTop > 0 && log.pause());
  const list = html`<div class="scrolls ${isStale ? "stale" : ""}" tabindex="0" @scroll=${onScroll}>${content}</div>`;
  return html`
    ${isStale ? html`<p class="stale-note">Not receiving events. Retrying…</p>` : nothing}
    ${isStale && !events.length ? nothing : list}
    ${olderEvents(log)}
  `;
}
