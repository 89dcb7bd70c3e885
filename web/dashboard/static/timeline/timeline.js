// The timeline: who held and who waited for each name, and when.
import { card, emptyState, whenLoaded } from "../components/panel.js";
import { formatTime, getOutcome } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { getParam, urlWith } from "../lib/router.js";
import { buildQuery, lockKey } from "../lib/urls.js";
import { html, nothing, redraw, repeat, retain } from "../lib/view.js";
import { TimelineController } from "./controller.js";
import { renderFold } from "./fold-lane.js";
import { foldSiblings } from "./folds.js";
import { itemId, MARKER_SYMBOLS, renderLane } from "./lane.js";
import { layOut } from "./layout.js";
import { getRange, MAX_LANES, rangeQuery, toPercent } from "./range.js";
import { getTicks } from "./ticks.js";
import { toolbar } from "./toolbar.js";

const DEFAULT_LANES = 12;
const MAX_ROWS = { overview: 5, name: 25 };
const MAX_TICKS = { narrow: 4, wide: 8 };

const narrowWindow = matchMedia("(max-width: 760px)");
narrowWindow.addEventListener("change", redraw);

/** `scope` selects a namespace, a name, or everything. */
export function pollTimeline(scope) {
  const query = buildQuery({ ...scope, ...rangeQuery(), lanes: getLaneLimit() });
  return poll(`timeline?${query}`, { key: `timeline ${buildQuery(scope)}` });
}

export function timelineCard(scope) {
  const history = pollTimeline(scope);
  const timeline = retain(`timeline ${buildQuery(scope)}`, () => new TimelineController());
  timeline.now = history.data?.now_ms ?? 0;
  const content = whenLoaded(history, (data) => renderTimeline(data, timeline, scope, history.isStale));
  return card(
    "timeline",
    "Timeline",
    content,
    html`<div class="toolbar">${toolbar(timeline, history.isStale)}</div>`,
  );
}

function getLaneLimit() {
  return Math.min(MAX_LANES, Math.max(1, Math.round(Number(getParam("lanes"))) || DEFAULT_LANES));
}

function renderTimeline(data, timeline, scope, isStale) {
  const range = getRange(data.now_ms);
  // The server ranks names by how eventful they are. That order keeps changing, so sort them to keep them in place.
  const pinned = scope.path ? 1 : 0;
  const sorted = [...data.lanes.slice(0, pinned), ...data.lanes.slice(pinned).sort(compareLanes)];
  timeline.allLanes = layOut(
    { ...data, lanes: sorted },
    range,
    MAX_ROWS[scope.path ? "name" : "overview"],
    timeline.allLanes,
  );
  const rows = foldSiblings(timeline.allLanes, scope.path?.length ?? 0);
  timeline.lanes = rows.filter((row) => !row.members);
  const folds = rows.filter((row) => row.members);
  timeline.showsAllNames = !scope.path && (!data.more_lanes || getLaneLimit() === MAX_LANES);
  const active = timeline.activeItem;
  const ticks = getTicks(range, MAX_TICKS[narrowWindow.matches ? "narrow" : "wide"]);
  const at = (time) => `left: ${toPercent(time, range)}%`;
  const leaderChanges = timeline.lanes.find((lane) => !lane.lock)?.items ?? [];
  return html`
    <div class="timeline ${timeline.hoveredKey ? "hovering" : ""}" tabindex="0" role="application"
      aria-label="Timeline" aria-describedby="timeline-help" aria-activedescendant=${active ? itemId(active) : nothing}
      @keydown=${timeline.onKeyDown} @focusout=${timeline.onFocusOut} @wheel=${timeline.onWheel}
      @pointerdown=${timeline.onPointerDown} @pointermove=${timeline.onPointerMove} @pointerup=${timeline.onPointerUp}
      @pointerleave=${timeline.onPointerLeave}>
      <div class="backdrop" aria-hidden="true">
        ${shadedArea("incomplete", data.notable_start_ms, data.history_start_ms, range)}
        ${shadedArea("forgotten", 0, data.notable_start_ms, range)}
        ${ticks.map(({ time, label }) => html`<div class="tick" .style=${at(time)}><span>${label}</span></div>`)}
        ${leaderChanges.map(({ start }) => html`<div class="leader-line" .style=${at(start)}></div>`)}
      </div>
      ${repeat(
        rows,
        (row) => row.key,
        (row) =>
          row.members
            ? renderFold(row, range, { isPartial: data.more_lanes, index: folds.indexOf(row) })
            : renderLane(row, range, timeline, active),
      )}
      ${data.lanes.length ? nothing : emptyState("No holds or waits are recorded for this time range.")}
    </div>
    ${footer(data, range, folds.length > 0, isStale)}
  `;
}

function compareLanes(a, b) {
  const isOutsideDefault = (lane) => lane.namespace !== "default";
  return isOutsideDefault(a) - isOutsideDefault(b) || lockKey(a).localeCompare(lockKey(b), "en", { numeric: true });
}

function shadedArea(type, start, end, range) {
  const [left, right] = [start, end].map((time) => toPercent(time, range));
  return left < right ? html`<div class=${type} .style=${`left: ${left}%; width: ${right - left}%`}></div>` : nothing;
}

function describeHistory({ history_start_ms, notable_start_ms }) {
  const complete = `The history is complete from ${formatTime(history_start_ms)}`;
  if (notable_start_ms >= history_start_ms) return `${complete}.`;
  return `${complete}; long holds, long waits and losses go back to ${formatTime(notable_start_ms)}.`;
}

function footer(data, range, hasFolds, isStale) {
  const { history_start_ms, notable_start_ms, more_lanes } = data;
  const isPartlyRetained = Math.max(notable_start_ms, range.start) < history_start_ms;
  const hasDeaths = data.markers.some((marker) => getOutcome(marker) === "holder_died");
  const deathLegend = html`<li><i class="marker holder_died">${MARKER_SYMBOLS.holder_died}</i>holder died</li>`;
  const foldText = more_lanes ? "folded names (taller: more grants)" : "holds of folded names";
  const foldLegend = html`<li><i class="usage"></i>${foldText}</li>`;
  const limit = getLaneLimit();
  const moreLink = html`<a href=${urlWith({ lanes: Math.min(MAX_LANES, 3 * limit) })} data-in-place>Show more</a>`;
  return html`
    <ul class="legend" aria-label="Legend">
      <li><i class="bar hold write"></i>exclusive</li>
      <li><i class="bar hold read"></i>shared read</li>
      <li><i class="bar hold count"></i>semaphore units</li>
      <li><i class="bar wait"></i>waiting</li>
      ${hasFolds ? foldLegend : nothing}
      <li><i class="marker expired">${MARKER_SYMBOLS.expired}</i>expired</li>
      <li><i class="marker broken">${MARKER_SYMBOLS.broken}</i>broken</li>
      ${hasDeaths ? deathLegend : nothing}
      <li><i class="marker leader_changed"></i>leader change</li>
      ${notable_start_ms > range.start ? html`<li><i class="forgotten"></i>no history</li>` : nothing}
      ${isPartlyRetained ? html`<li><i class="incomplete"></i>brief holds and waits are missing</li>` : nothing}
    </ul>
    <p class="timeline-note">
      ${formatTime(range.start)} to ${range.isLive && !isStale ? "now" : formatTime(range.end)}, local time.
      ${describeHistory(data)}
      ${more_lanes ? `Only the ${limit} most eventful names are shown.` : nothing}
      ${more_lanes && limit < MAX_LANES ? moreLink : nothing}
    </p>
    <p id="timeline-help" class="timeline-note">
      Drag to pan, <kbd>Ctrl</kbd> + scroll to zoom. Keys: arrows select, <kbd>Shift</kbd> + arrows pan,
      <kbd>+</kbd> <kbd>−</kbd> zoom, <kbd>Enter</kbd> opens, <kbd>End</kbd> goes live.
    </p>
  `;
}
