// The replicas of a spread and their loads.
import { table } from "../components/table.js";
import { gauge, levelBadge, nameText } from "../components/values.js";
import { escapeInvisible, formatCount, formatDuration, formatNumber, formatPath } from "../lib/format.js";
import { html, nothing } from "../lib/view.js";

/** With more replicas than this, a row for each would push the other work off the screen. */
const MAX_NAMED = 5;

const isUnresponsive = (replica) => replica.state === "unresponsive";
const hasFailingList = (replica) => Boolean(replica.list_failure);
const isTroubled = (replica) => isUnresponsive(replica) || replica.failing > 0 || hasFailingList(replica);
const troubledFirst = (replicas) => replicas.toSorted((a, b) => isTroubled(b) - isTroubled(a));
const getMaxLoad = (replicas) => Math.max(...replicas.map((replica) => replica.shards));
const holderName = (replica) => nameText(replica.holder);

export function replicaLoads({ replicas }) {
  if (!replicas.length) return nothing;
  return replicas.length > MAX_NAMED ? loadChart(replicas) : loadList(replicas);
}

function loadList(replicas) {
  const maxLoad = getMaxLoad(replicas);
  const renderReplica = (replica) => html`
    <li>
      <span>
        ${holderName(replica)} ${replica.state === "ready" ? nothing : replicaState(replica)}
        ${replica.failing ? levelBadge("fault", `${formatNumber(replica.failing)} failing`) : nothing}
        ${hasFailingList(replica) ? levelBadge("fault", "list failing") : nothing}
      </span>
      ${load(replica, maxLoad)}
    </li>
  `;
  return html`<ul class="loads" aria-label="Shards per replica">${troubledFirst(replicas).map(renderReplica)}</ul>`;
}

/** Draw a column for each replica. They are two paths, so that hundreds of replicas cost no more than a few. */
function loadChart(replicas) {
  const sorted = troubledFirst(replicas.toSorted((a, b) => b.shards - a.shards));
  const [min, max] = [Math.min(...replicas.map((replica) => replica.shards)), getMaxLoad(replicas)];
  const width = replicas.length > 60 ? 1 : 0.8; // gaps thinner than a pixel would only blur the columns
  const column = ({ shards }, index) => `M${index} 1h${width}v${-shards / (max || 1)}h${-width}z`;
  const outline = (matches) => sorted.map((each, index) => (matches(each) ? column(each, index) : "")).join("");
  const countBadge = (matches, text) => {
    const count = replicas.filter(matches).length;
    return count ? levelBadge("fault", `${formatNumber(count)} ${text}`) : nothing;
  };
  return html`
    <svg class="load-chart" viewBox="0 0 ${replicas.length} 1" preserveAspectRatio="none" aria-hidden="true">
      <path d=${outline((replica) => !isTroubled(replica))}></path>
      <path class="troubled" d=${outline(isTroubled)}></path>
    </svg>
    <small>
      ${formatCount(replicas.length, "replica")} with
      ${min < max ? `${formatNumber(min)} to ` : ""}${formatCount(max, "shard")} each
      ${countBadge(isUnresponsive, "unresponsive")} ${countBadge((replica) => replica.failing, "with failing handlers")}
      ${countBadge(hasFailingList, "with a failing list")}
    </small>
  `;
}

/** `age` is that of the reading. */
export function replicasTable({ replicas }, age) {
  if (!replicas.length) return nothing;
  const maxLoad = getMaxLoad(replicas);
  const columns = [
    { title: "Replica", cell: holderName },
    { title: "State", cell: replicaState },
    { title: "Shards", cell: (replica) => load(replica, maxLoad) },
    { title: "Failing handlers", cell: (replica) => describeFailures(replica, age) },
  ];
  if (replicas.some(hasFailingList)) {
    columns.push({ title: "List of shards", cell: (replica) => describeListFailure(replica, age) });
  }
  return html`
    <div class="scrolls" tabindex="0" role="group" aria-label="Replicas">
      ${table({ columns, rows: troubledFirst(replicas), key: (_, index) => index })}
    </div>
  `;
}

function replicaState(replica) {
  if (isUnresponsive(replica)) return levelBadge("fault", replica.state);
  return html`<span class="badge">${replica.state}</span>`;
}

/** The gauges of a spread share one scale, so that an uneven load stands out. */
function load({ shards, capacity }, maxLoad) {
  const limit = capacity === null ? nothing : html` of ${formatNumber(capacity)}`;
  const isFull = capacity !== null && shards >= capacity;
  return html`
    <span class="fill">
      ${gauge(shards / (maxLoad || 1))}
      <span>${formatNumber(shards)}${limit}${isFull ? html` <b>full</b>` : nothing}</span>
    </span>
  `;
}

function describeFailures({ failing, example }, age) {
  if (!example) return failing ?? html`<span class="muted">not reported</span>`;
  const { error, shard, failing_for } = example;
  return html`
    ${levelBadge("fault", formatNumber(failing))} for up to ${formatDuration(failing_for + age)}:
    <bdi>${error ? escapeInvisible(error) : "returns early"}</bdi> in shard
    <bdi>${shard.length ? formatPath(shard) : "?"}</bdi>
  `;
}

function describeListFailure({ list_failure }, age) {
  if (!list_failure) return nothing;
  const { error, failing_for } = list_failure;
  return html`
    ${levelBadge("fault", "failing")} for ${formatDuration(failing_for + age)}: ${nameText(error)}
  `;
}
