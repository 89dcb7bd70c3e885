// The shards of a spread that have no owner.
import { join, lockLink, plainText } from "../components/values.js";
import { formatNumber, formatPath } from "../lib/format.js";
import { pathsEqual } from "../lib/paths.js";
import { lockUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { pollWork } from "./reading.js";
import { remedyText } from "./state.js";

/** The lease of a shard is on the spread's path, followed by this segment and the shard's own path. */
const SEGMENT = "shards";

export const shardPath = (work, shard) => [...work.path, SEGMENT, ...shard];

export function unownedShards(work) {
  const { shards, owned, unowned } = work.spread;
  if (!unowned?.length) return nothing;
  const link = (shard) => html`<a href=${lockUrl({ ...work, path: shardPath(work, shard) })}>${formatPath(shard)}</a>`;
  const rest = shards - owned - unowned.length;
  return html`
    <p id="unowned" class="scrolls" tabindex="0">
      <b>Without an owner:</b> ${join(unowned.map(link), ", ")}${rest ? ` and ${formatNumber(rest)} more` : nothing}
    </p>
  `;
}

/** Return the readings of the spreads of which this name could be a shard. */
export function pollParentSpreads({ namespace, path }) {
  const depths = [...path.keys()].filter((index) => path[index] === SEGMENT && index > 0 && index < path.length - 1);
  return depths.map((depth) => pollWork({ namespace, path: path.slice(0, depth) }, { isOptional: true }));
}

/** Explain why nobody holds a shard, or return null if no spread in the `readings` lacks an owner. */
export function shardVerdict(lock, readings) {
  const lacksOwners = ({ spread, state }) => spread && (spread.owned < spread.shards || state === "stopped");
  const work = readings.flatMap(({ data }) => data?.work ?? []).find(lacksOwners);
  if (!work) return null;
  const { shards, owned, unowned } = work.spread;
  const isNamed = unowned.some((shard) => pathsEqual(shardPath(work, shard), lock.path));
  if (!isNamed && unowned.length > 0 && unowned.length === shards - owned) return null;
  return html`
    <p class="verdict">${isNamed ? "This shard has no owner." : "No replica holds a shard of this name."}</p>
    <p>The spread ${lockLink(work)} is ${work.state}: ${plainText(work.details)}.</p>
    ${work.remedy ? html`<p><b>What to do:</b> ${remedyText(work)}</p>` : nothing}
  `;
}
