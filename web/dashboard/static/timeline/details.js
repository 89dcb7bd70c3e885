// The details of a bar or a marker, shown on hover and on selection.
import { facts } from "../components/panel.js";
import { modeBadge } from "../components/values.js";
import { formatDuration, formatOutcome, formatPath, formatTime } from "../lib/format.js";
import { lockUrl, pageUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { findBlockingHolds } from "./causes.js";
import { rangeParams } from "./range.js";

const MAX_HOLDERS_LISTED = 4;

/** Summarize an item in one sentence. */
export function describeItem(item) {
  if (item.kind === "leader_changed") return `Node ${item.node} became the leader`;
  const name = formatPath(item.path);
  if (item.isMarker)
    return `The lease of ${item.holder} on ${name} ${item.kind === "broken" ? "was broken" : "expired"}`;
  const duration = formatDuration((item.end - item.start) / 1000);
  const isOpen = item.end_ms === null;
  if (item.kind === "hold") return `${item.holder} ${isOpen ? "has held" : "held"} ${name} for ${duration}`;
  return `${item.holder} ${isOpen ? "has waited" : "waited"} ${duration} for ${name}`;
}

/** Return the URL with more information about an item. */
export function itemUrl(item) {
  if (!item.path) return "cluster";
  if (item.kind !== "wait") return lockUrl(item, rangeParams());
  if (item.end_ms === null) return lockUrl(item, { ...rangeParams(), why: item.claim });
  // The cause of a past wait may be on another name, and only the overview shows those.
  const margin = Math.ceil((item.end - item.start) / 10);
  return pageUrl("", { from: item.start - margin, to: item.end + margin });
}

export function renderDetails(item, lanes) {
  const rows = item.isMarker
    ? [
        ["Time", formatTime(item.start)],
        ["Token", item.token],
        ["Reason", item.why],
      ]
    : [
        ["Mode", modeBadge(item)],
        ["Token", item.token],
        ["From", formatTime(item.start)],
        ["Until", item.outcome && `${formatTime(item.end)}, ${formatOutcome(item.outcome, item.why)}`],
        ["Behind", item.kind === "wait" ? listBlockingHolds(item, lanes) : null],
      ];
  const linkText = item.end_ms === null ? "Why is it waiting?" : "Show all names during this wait";
  return html`
    <p><b>${describeItem(item)}</b></p>
    ${facts(rows)}
    ${item.kind === "wait" ? html`<a href=${itemUrl(item)} tabindex="-1">${linkText}</a>` : nothing}
  `;
}

function listBlockingHolds(wait, lanes) {
  const holds = findBlockingHolds(wait, lanes);
  if (!holds.length) return null;
  const renderHold = ({ hold, durationMs }) => html`
    <div><bdi>${hold.holder}</bdi> on <bdi>${formatPath(hold.path)}</bdi>, ${formatDuration(durationMs / 1000)}</div>
  `;
  const rest = holds.length - MAX_HOLDERS_LISTED;
  return [...holds.slice(0, MAX_HOLDERS_LISTED).map(renderHold), rest > 0 ? `and ${rest} more` : nothing];
}
