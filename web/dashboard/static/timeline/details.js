// The details of a bar or a marker, shown on hover and on selection.
import { facts } from "../components/panel.js";
import { modeBadge, nameText, plainText } from "../components/values.js";
import { escapeInvisible, formatDuration, formatOutcome, formatPath, formatTime } from "../lib/format.js";
import { lockUrl, pageUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { explainWait } from "./causes.js";
import { fixedParams, MAX_LANES, rangeParams } from "./range.js";

const MAX_HOLDERS_LISTED = 4;
/** Shorter gaps between holds are not worth reporting. */
const MIN_UNEXPLAINED_MS = 100;

const LOSS_VERBS = { expired: "expired", broken: "was broken", holder_died: "ended when its holder died" };

const formatMs = (durationMs) => formatDuration(durationMs / 1000);

/** Summarize an item in one sentence. */
export function describeItem(item) {
  if (item.kind === "leader_changed") return `Node ${item.node} became the leader`;
  const [holder, name] = [escapeInvisible(item.holder), formatPath(item.path)];
  if (item.isMarker) return `The lease of ${holder} on ${name} ${LOSS_VERBS[item.kind]}`;
  // A current claim has only the age that the service reports. Unlike this axis, that leaves out outages.
  if (item.end_ms === null) return `${holder} ${item.kind === "hold" ? "holds" : "is waiting for"} ${name}`;
  const duration = formatMs(item.end - item.start);
  return item.kind === "hold" ? `${holder} held ${name} for ${duration}` : `${holder} waited ${duration} for ${name}`;
}

/** Return the URL with more information about an item. */
export function itemUrl(item) {
  if (!item.path) return "cluster";
  if (item.kind !== "wait") return lockUrl(item, rangeParams());
  if (item.end_ms === null) return lockUrl(item, { ...rangeParams(), why: item.claim });
  // The cause of a past wait may be on another name, and only the overview shows those.
  const margin = Math.ceil((item.end - item.start) / 10);
  return pageUrl("", { namespace: item.namespace, ...fixedParams(item.start, item.end, margin), lanes: MAX_LANES });
}

export function renderDetails(item, range, timeline) {
  const { holds = [], unexplainedMs = 0 } = item.kind === "wait" ? explainWait(item, timeline.allLanes) : {};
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
        ["Until", item.outcome && `${formatTime(item.end)}, ${formatOutcome(item)}`],
        ["Behind", listHolds(holds)],
      ];
  const isUnexplained = unexplainedMs >= MIN_UNEXPLAINED_MS;
  const canShowMore = !timeline.showsAllNames || item.start < range.start || item.end > range.end;
  const link = (text) => html`<a href=${itemUrl(item)} tabindex="-1">${text}</a>`;
  const isOpen = item.end_ms === null;
  return html`
    <p><b>${plainText(describeItem(item))}</b></p>
    ${facts(rows)}
    ${isUnexplained ? unexplainedNote(unexplainedMs, canShowMore) : nothing}
    ${isOpen && item.kind === "wait" ? link("Why is it waiting?") : nothing}
    ${!isOpen && isUnexplained && canShowMore ? link("Show all names during this wait") : nothing}
  `;
}

function unexplainedNote(durationMs, canShowMore) {
  const cause = canShowMore ? "a hold that is not in view" : "a lock delay, or a hold that is omitted or forgotten";
  return html`
    <p class="unexplained"><b>${formatMs(durationMs)} unexplained.</b> The cause may be ${cause}.</p>
  `;
}

function listHolds(holds) {
  if (!holds.length) return null;
  const renderHold = ({ hold, durationMs }) => html`
    <div>
      ${nameText(hold.holder)} on <bdi>${formatPath(hold.path)}</bdi>, ${formatMs(durationMs)}
    </div>
  `;
  const rest = holds.length - MAX_HOLDERS_LISTED;
  return [...holds.slice(0, MAX_HOLDERS_LISTED).map(renderHold), rest > 0 ? `and ${rest} more` : nothing];
}
