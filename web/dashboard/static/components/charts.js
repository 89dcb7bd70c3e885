// Small bar charts of grants, wait times and losses. They cover the same time range as the timeline.
import { formatDuration, formatNumber, formatTime } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { buildQuery } from "../lib/urls.js";
import { html, nothing, svg } from "../lib/view.js";
import { describeRange, rangeQuery } from "../timeline/range.js";
import { card, whenLoaded } from "./panel.js";

const BUCKETS = 40;
const HEIGHT = 100;
/** Keeps a small value visible next to a large one. */
const MIN_BAR_HEIGHT = 4;

const sum = (values) => values.reduce((total, value) => total + value, 0);
const max = (values) => Math.max(0, ...values);

/** `series` maps API fields to their labels in the legend. The first is the largest; the others are drawn over it. */
const CHARTS = [
  {
    id: "grants",
    title: "Grants per second",
    series: { grants_per_second: "grants" },
    total: (_, data) => data.average,
    caption: (peak, { average }) => `on average, peak ${formatNumber(Math.max(peak, average || 0))}`,
    format: formatNumber,
  },
  {
    id: "waits",
    title: "Completed waits",
    series: { wait_max: "longest", wait_mean: "mean" },
    total: max,
    caption: () => "at most",
    format: formatDuration,
  },
  {
    id: "lost",
    title: "Losses",
    series: { losses: "losses" },
    total: sum,
    caption: () => "lost",
    format: formatNumber,
  },
];

/** `scope` selects a namespace, a name, or everything. */
export function pollActivity(scope) {
  const query = buildQuery({ ...scope, ...rangeQuery(), buckets: BUCKETS, aligned: 1 });
  return poll(`activity?${query}`, { key: `activity ${buildQuery(scope)}` });
}

/** Return the { start, end, grants } of each bucket that has a rate. That is over the part which the history covers. */
export function countGrants({ time_ms, step, grants_per_second, history_start_ms, now_ms }) {
  return time_ms.flatMap((time, index) => {
    const start = Math.max(time, history_start_ms);
    const end = Math.max(start + 1, Math.min(time + 1000 * step, now_ms + 1));
    const rate = grants_per_second[index];
    return rate === null ? [] : [{ start, end, grants: Math.round((rate * (end - start)) / 1000) }];
  });
}

/** Add the `average` rate. Spread a partial bucket's grants over its whole length, or a few would make a false peak. */
function settleRates(data) {
  const buckets = countGrants(data);
  const average = (1000 * sum(buckets.map(({ grants }) => grants))) / sum(buckets.map(({ start, end }) => end - start));
  const rates = buckets.map(({ grants }) => grants / data.step);
  const grants_per_second = data.grants_per_second.map((rate) => (rate === null ? null : rates.shift()));
  return { ...data, average, grants_per_second };
}

/** Render one card per chart. */
export function activityCharts(scope) {
  const activity = pollActivity(scope);
  // The figures cover only the part of the range for which the history is complete.
  const { start_ms, history_start_ms } = activity.data ?? {};
  const period = history_start_ms > start_ms ? `since ${formatTime(history_start_ms)}` : describeRange();
  return CHARTS.map((chart) =>
    card(
      chart.id,
      chart.title,
      whenLoaded(activity, (data) => renderChart(chart, settleRates(data))),
      period,
    ),
  );
}

function renderChart({ title, series, total, caption, format }, data) {
  const keys = Object.keys(series);
  const values = data[keys[0]].filter((value) => value !== null);
  const peak = max(values);
  const renderBar = (value, index, key) => {
    const height = Math.max(MIN_BAR_HEIGHT, (HEIGHT * value) / peak);
    return value
      ? svg`<rect class=${key} x=${index + 0.12} width="0.76" y=${HEIGHT - height} height=${height}/>`
      : nothing;
  };
  const renderBucket = (timeMs, index) => {
    const known = keys.filter((key) => data[key][index] !== null);
    const text = known.map((key) => `${series[key]} ${format(data[key][index])}`).join(", ") || "no data";
    return svg`
      <g>
        <title>${formatTime(timeMs)}: ${text}</title>
        <rect class="bucket" x=${index} width="1" height=${HEIGHT}/>
        ${known.map((key) => renderBar(data[key][index], index, key))}
      </g>
    `;
  };
  return html`
    <p class="figure"><b>${values.length ? format(total(values, data)) : "–"}</b> ${caption(peak, data)}</p>
    <div class="plot">
      <div class="y-axis"><span>${peak ? format(peak) : nothing}</span><span>0</span></div>
      <svg class="chart" viewBox="0 0 ${data.time_ms.length} ${HEIGHT}" preserveAspectRatio="none" role="img"
        aria-label="${title} over time, peaking at ${format(peak)}">
        ${data.time_ms.map(renderBucket)}
      </svg>
      <div class="x-axis">
        <time>${formatTime(data.start_ms)}</time><time>${formatTime(Math.min(data.end_ms, data.now_ms))}</time>
      </div>
    </div>
    <p class="chart-legend">${keys.map((key) => html`<span><i class=${key}></i>${series[key]}</span>`)}</p>
  `;
}
