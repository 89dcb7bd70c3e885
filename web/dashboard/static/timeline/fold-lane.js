// Draws the lane that stands for folded siblings.
import { countGrants, pollActivity } from "../components/charts.js";
import { namespacePrefix } from "../components/values.js";
import { escapeInvisible, formatCount, formatPath, formatTime } from "../lib/format.js";
import { lockUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { toggleUrl } from "./folds.js";
import { rangeParams, toPercent } from "./range.js";

/** Counting the grants below a path makes the leader scan its history, so only the first few folds do it. */
const MAX_COUNTED_FOLDS = 4;
const HEIGHT_PX = { min: 3, max: 18 };

/**
 * `isPartial` means that the API left out some names, so the members may be a few out of thousands.
 * The lane then shows the grants on all names below the path, instead of the holds of its members.
 */
export function renderFold(fold, range, { isPartial, index }) {
  const { lock, members, isOpen } = fold;
  const activity = isPartial && index < MAX_COUNTED_FOLDS ? pollActivity(lock).data : null;
  const buckets = activity ? countGrants(activity).filter(({ grants }) => grants) : [];
  const total = buckets.reduce((sum, { grants }) => sum + grants, 0);
  const label = formatPath([...lock.path, "…"]);
  return html`
    <div class="lane fold">
      <div class="lane-label">
        <a class="fold-toggle" href=${toggleUrl(fold)} aria-expanded=${isOpen} data-in-place
          title="Names without waits or losses">${namespacePrefix(lock)}${label}</a>
        <small>${isPartial ? describeSample(fold, total) : formatCount(members.length, "name")}</small>
      </div>
      <div class="track">${total ? renderBuckets(buckets, range) : renderHolds(members, range)}</div>
    </div>
  `;
}

function describeSample({ lock, members, isOpen }, grants) {
  const link = (text) => html`<a href=${lockUrl(lock, rangeParams())}>${text}</a>`;
  if (!grants) return link(`${members.length} or more names`);
  return html`${link(formatCount(grants, "grant"))}${isOpen ? ` · ${members.length} shown` : nothing}`;
}

function renderBuckets(buckets, range) {
  const peak = Math.max(...buckets.map(({ grants }) => grants));
  return buckets.map((bucket) => {
    const height = Math.max(HEIGHT_PX.min, (HEIGHT_PX.max * bucket.grants) / peak);
    return renderUsage(bucket, range, height, `${formatTime(bucket.start)}: ${formatCount(bucket.grants, "grant")}`);
  });
}

function renderHolds(members, range) {
  const holds = members.flatMap(({ items }) => items);
  const describe = ({ holder, path }) => `${escapeInvisible(holder)} on ${formatPath(path)}`;
  return holds.map((hold) => renderUsage(hold, range, HEIGHT_PX.max, describe(hold)));
}

function renderUsage({ start, end }, range, height, title) {
  if (end < range.start || start > range.end) return nothing;
  const left = toPercent(start, range);
  const style = `left: ${left}%; width: ${toPercent(end, range) - left}%; height: ${height}px`;
  return html`<div class="usage" title=${title} .style=${style}></div>`;
}
