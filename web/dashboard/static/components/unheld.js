// The verdict on a name that nobody holds. Any name can be locked, so a mistyped one would otherwise look free.
import { findUses, pollHistory } from "../lib/history.js";
import { possiblePaths } from "../lib/paths.js";
import { poll } from "../lib/poll.js";
import { navigate } from "../lib/router.js";
import { buildQuery, lockKey, lockUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { pollParentSpreads, shardVerdict } from "../work/shards.js";
import { emptyState } from "./panel.js";
import { describedLockLink, nameText } from "./values.js";

/** These queries scan all leases or namespaces, so they are repeated less often than others. */
const INTERVAL_MS = 10_000;
const ROWS_FETCHED = 200;
const MAX_SIMILAR_NAMES = 8;

const pollSlowly = (route, params) =>
  poll(`${route}?${buildQuery(params)}`, { intervalMs: INTERVAL_MS, isOptional: true });
const isUsed = (lane) => lane.intervals.length > 0;

/**
 * `isKnown` is true if the caller already has evidence that the name has been used.
 * `mayBeWork` is true if it could not rule out a job or a spread, whose record outlives the history.
 */
export function unheldVerdict(lock, isKnown, mayBeWork) {
  const history = isKnown ? null : pollHistory(lock);
  const spreads = pollParentSpreads(lock);
  if ([history, ...spreads].some((each) => each && !each.data && !each.error)) return emptyState("Loading…");
  const shard = shardVerdict(lock, spreads);
  if (shard) return shard;
  const verdict =
    isKnown || history.data?.lanes.some(isUsed)
      ? html`<p class="verdict">The lock is free.</p>`
      : html`
          <p class="verdict">${mayBeWork ? "Nobody holds this name." : "There is no record of this name."}</p>
          <p>It has no holders, waiters or retained history. Check its spelling and its namespace.</p>
          ${namespaceNote(lock.namespace)} ${namespaceForm(lock)}
        `;
  return html`${verdict}${similarNames(lock)}`;
}

function namespaceNote(name) {
  if (name === "default") return nothing;
  const { data } = pollSlowly("namespaces", { namespace: name, limit: 1 });
  // Sessions do not count, because `lessor web` opens one in order to look up the name.
  if (!data || data.namespaces.some(({ created, claims }) => created || claims)) return nothing;
  return html`
    <p>
      The namespace <b>${nameText(name)}</b> has not been created, and nothing is held in it.
      <a href="namespaces">See all namespaces</a>.
    </p>
  `;
}

/** A name's events outlast its place in the timeline, by which namespaces and names are suggested. */
function namespaceForm({ path }) {
  const onSubmit = (event) => {
    event.preventDefault();
    navigate(lockUrl({ namespace: event.target.elements.other.value.trim(), path }));
  };
  return html`
    <form id="elsewhere" class="filters" @submit=${onSubmit}>
      <input name="other" placeholder="Another namespace" aria-label="Another namespace" required>
      <button>Look there</button>
    </form>
  `;
}

function similarNames(lock) {
  const spellings = new Set([lock.path.join("/"), normalize(lock.path)]);
  const past = findUses([...spellings].filter(Boolean).flatMap(possiblePaths));
  const names = findSimilarNames(lock, past.uses).slice(0, MAX_SIMILAR_NAMES);
  if (!names.length) return past.hasFailed ? html`<p>The history of other namespaces could not be read.</p>` : nothing;
  // A link names only the other namespaces.
  const where = ({ namespace }) => (namespace === "default" && lock.namespace !== namespace ? " in default" : "");
  const renderName = (name) =>
    html`<li>${describedLockLink(name)}${where(name)}, ${name.isHeld ? html`<b>held</b>` : "not held"}</li>`;
  return html`<div id="similar"><p>Did you mean another lock?</p><ul>${names.map(renderName)}</ul></div>`;
}

/** Return the used names that differ from `lock` only in case, namespace or segmentation, with held ones first. */
function findSimilarNames(lock, past) {
  const spelling = normalize(lock.path);
  const leases = pollSlowly("leases", { search: spelling, sort: "name", limit: ROWS_FETCHED }).data?.leases ?? [];
  const claimed = leases.flatMap(({ namespace, resources, waiting }) =>
    resources.map(({ path }) => ({ namespace, path, isHeld: !waiting })),
  );
  const similar = [...claimed, ...past]
    .filter((other) => normalize(other.path) === spelling && lockKey(other) !== lockKey(lock))
    .sort((a, b) => b.isHeld - a.isHeld);
  return [...Map.groupBy(similar, lockKey).values()].map(([first]) => first);
}

function normalize(path) {
  return path.join("/").toLowerCase().split("/").filter(Boolean).join("/").trim();
}
