// Draws one lane of the timeline. Positions are percentages, so a lane adapts to any width without being measured.
import { lockLink } from "../components/values.js";
import { escapeInvisible, formatMode, formatNumber } from "../lib/format.js";
import { html, nothing, repeat } from "../lib/view.js";
import { describeItem, renderDetails } from "./details.js";
import { rangeParams, toPercent } from "./range.js";

const HOLD_ROW_PX = 20;
const WAIT_ROW_PX = 9;
const PADDING_PX = 5;
/** The room that the label of a leader change needs. Where there is less, only its tooltip names the node. */
const LEADER_LABEL_PERCENT = 10;

export const MARKER_SYMBOLS = { expired: "!", broken: "×", holder_died: "†", leader_changed: "" };

/** The ID of the selected item, for `aria-activedescendant`. */
export const itemId = (item) => `item-${encodeURIComponent(item.key.toWellFormed())}`;

export function renderLane(lane, range, timeline, active) {
  const height = 2 * PADDING_PX + lane.holdRows * HOLD_ROW_PX + lane.waitRows * WAIT_ROW_PX;
  return html`
    <div class="lane ${lane.isNested ? "nested" : ""}">
      <div class="lane-label">
        ${lane.lock ? lockLink(lane.lock, rangeParams()) : html`<a href="cluster" class="muted">Leader changes</a>`}
        <small>${describeLane(lane)}</small>
      </div>
      <div class="track" .style=${`min-height: ${height}px`}>
        ${omittedArea(lane.lock, range)}
        ${repeat(
          lane.items,
          (item) => item.key,
          (item) => renderItem(item, lane, range, active),
        )}
        ${lane.items.includes(active) ? tooltip(active, lane, range, timeline) : nothing}
      </div>
    </div>
  `;
}

/** Say why a lane may have several holders at once, so that it is not mistaken for a double grant. */
function describeLane({ items, holdRows, overflow }) {
  const modes = new Set(items.map((item) => item.mode));
  const notes = [
    modes.has("count") && "semaphore",
    modes.has("read") && holdRows > 1 && "shared by readers",
    overflow > 0 && `${formatNumber(overflow)} more not shown`,
  ];
  return notes.filter(Boolean).join(" · ");
}

function omittedArea(lock, range) {
  if (!lock?.omitted) return nothing;
  const text = `${formatNumber(lock.omitted)} more; zoom in to see them`;
  const width = toPercent(lock.omitted_until_ms, range);
  return html`<div class="omitted" title=${text} .style=${`width: ${width}%`}>${text}</div>`;
}

function getTop(item, lane) {
  if (item.kind === "wait") return PADDING_PX + lane.holdRows * HOLD_ROW_PX + item.row * WAIT_ROW_PX;
  // A loss is marked on the bar that it ended.
  const bar = item.isMarker ? lane.items.find(({ kind, token }) => kind === "hold" && token === item.token) : item;
  return PADDING_PX + (bar?.row ?? 0) * HOLD_ROW_PX;
}

function renderItem(item, lane, range, active) {
  const left = toPercent(item.start, range);
  const width = item.isMarker ? "" : `width: ${toPercent(item.end, range) - left}%`;
  const classes = [
    item.isMarker ? "marker" : `bar ${item.mode}`,
    item.kind,
    item.end_ms === null && "open",
    (item === active || (item.claim && item.claim === active?.claim)) && "active",
  ];
  return html`
    <div class=${classes.filter(Boolean).join(" ")} id=${item === active ? itemId(item) : nothing} data-key=${item.key}
      role="img" aria-label=${describeItem(item)} .style=${`left: ${left}%; top: ${getTop(item, lane)}px; ${width}`}
    >${item.isMarker ? MARKER_SYMBOLS[item.kind] : barLabel(item)}</div>
    ${item.kind === "leader_changed" ? leaderLabel(item, left, lane, range) : nothing}
  `;
}

function leaderLabel(item, left, { items }, range) {
  const side = left < 50 ? "after" : "before";
  const neighbour = items[items.indexOf(item) + (side === "after" ? 1 : -1)];
  if (neighbour && Math.abs(toPercent(neighbour.start, range) - left) < LEADER_LABEL_PERCENT) return nothing;
  return html`<span class="marker-label ${side}" .style=${`left: ${left}%`}>node ${item.node}</span>`;
}

function barLabel(bar) {
  if (bar.kind === "wait") return nothing;
  const mode = bar.mode === "write" ? nothing : html`<b>${formatMode(bar)}</b> `;
  return html`<div>${mode}<span class="verbatim">${escapeInvisible(bar.holder)}</span></div>`;
}

function tooltip(item, lane, range, timeline) {
  const centre = (toPercent(item.start, range) + toPercent(item.end, range)) / 2;
  const top = getTop(item, lane) + (item.kind === "wait" ? WAIT_ROW_PX : HOLD_ROW_PX);
  return html`
    <div class="tooltip ${item.key === timeline.selectedKey ? "pinned" : ""}" role="tooltip"
      .style=${`--centre: ${centre}%; top: ${top}px`}>
      ${renderDetails(item, range, timeline)}
    </div>
  `;
}
