// The controls for the timeline's range.
import { showDialog } from "../components/dialog.js";
import { formatDuration } from "../lib/format.js";
import { isClusterDown } from "../lib/poll.js";
import { urlWith } from "../lib/router.js";
import { html, nothing } from "../lib/view.js";
import { PAN_STEP, ZOOM_STEP } from "./controller.js";
import { freeze, getRange, goLive, liveParams, moveTo, pan, zoom } from "./range.js";

const PRESETS_S = [120, 300, 3600, 43_200];

export function toolbar(timeline, isStale) {
  const { span, isLive } = getRange();
  const button = (label, symbol, onClick) =>
    html`
    <button class="icon" aria-label=${label} title=${label} ?disabled=${!timeline.now} @click=${onClick}>
      ${symbol}
    </button>
  `;
  const preset = (seconds) => html`
    <a class="button" href=${urlWith(liveParams(seconds * 1000))} data-in-place
      aria-current=${isLive && span === seconds * 1000 ? "true" : nothing}>${formatDuration(seconds)}</a>
  `;
  const state = isLive ? (isClusterDown() ? "Offline" : isStale ? "Delayed" : "Live") : "Paused";
  const toggleLive = () => (isLive ? freeze(timeline.now - span, span) : goLive());
  return html`
    <div class="button-group" role="group" aria-label="Time range">
      ${PRESETS_S.map(preset)}
      <button id="go-to" ?disabled=${!timeline.now} @click=${() => showRangeDialog(timeline.now)}>Go to…</button>
    </div>
    <div class="button-group" role="group" aria-label="Pan and zoom">
      ${button("Earlier", "‹", () => pan(-PAN_STEP, timeline.now))}
      ${button("Zoom out", "−", () => zoom(ZOOM_STEP, timeline.now))}
      ${button("Zoom in", "+", () => zoom(1 / ZOOM_STEP, timeline.now))}
      ${button("Later", "›", () => pan(PAN_STEP, timeline.now))}
    </div>
    <button id="live" ?disabled=${isLive && !timeline.now} class=${state.toLowerCase()} @click=${toggleLive}
      title=${isLive ? "Stop following the present" : "Follow the present"}>${state}</button>
  `;
}

function showRangeDialog(now) {
  const { start, end } = getRange(now);
  const field = (name, label, time) => html`
    <label>${label} <input name=${name} type="datetime-local" step="1" value=${toInputValue(time)} required></label>
  `;
  showDialog({
    id: "range",
    title: "Go to a time range",
    content: [field("from", "From", start), field("to", "To", end)],
    action: { text: "Show", style: "primary" },
    submit(fields) {
      const [from, to] = [fields.from, fields.to].map((text) => new Date(text).getTime());
      if (from >= to) throw new Error("The start must be before the end.");
      if (from >= now) throw new Error("The start must be in the past.");
      moveTo(from, Math.min(to, now) - from, now);
    },
  });
}

/** Format a time as a `datetime-local` input expects it: in ISO 8601, but in the local time zone. */
function toInputValue(time) {
  return new Date(time - new Date(time).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}
