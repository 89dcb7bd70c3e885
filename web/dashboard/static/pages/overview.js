// The overview: is the cluster healthy, who is waiting and why, and what has happened?
import { blockerChain } from "../components/blockers.js";
import { activityCharts } from "../components/charts.js";
import { namespaceFilter } from "../components/filters.js";
import { countNodes, findingsTable, pollCluster } from "../components/health.js";
import { claimKey, HELD_FOR, HOLDER, MODE, NAME } from "../components/lease-columns.js";
import { card, emptyState, whenLoaded } from "../components/panel.js";
import { table } from "../components/table.js";
import { lockLink, message, nameText } from "../components/values.js";
import { formatCount, formatDuration, formatNumber, formatOutcome, formatTime } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { getParam } from "../lib/router.js";
import { buildQuery, lockKey, pageUrl } from "../lib/urls.js";
import { html, nothing, repeat } from "../lib/view.js";
import { describeRange, rangeParams } from "../timeline/range.js";
import { pollTimeline, timelineCard } from "../timeline/timeline.js";
import { attentionLink } from "../work/attention.js";

const MAX_ROWS = 10;
const MAX_LOSSES = 4;
const MAX_CHAINS = 3;
const MAX_BLOCKERS_PER_CHAIN = 3;
/** How many of the longest waiters to search for ones that wait for different names. */
const WAITERS_FETCHED = 50;

const getScope = () => ({ namespace: getParam("namespace") });
const leasesUrl = (params) => pageUrl("leases", { ...getScope(), ...params });

export function overviewPage() {
  const scope = getScope();
  const overview = poll(`overview?${buildQuery(scope)}`);
  const allWaiters = html`<a href=${leasesUrl({ state: "waiting", sort: "age" })}>All waiters</a>`;
  const allLeases = html`<a href=${leasesUrl({ state: "held", sort: "age" })}>All leases</a>`;
  const content = html`
    <header class="page-header with-filter">
      <h1>Overview</h1>
      ${conditionsCard(pollCluster())}
      ${namespaceFilter().control}
    </header>
    <div class="summary">
      ${card("totals", "Right now", [whenLoaded(overview, totals), attentionLink(scope)])}
      ${activityCharts(scope)}
    </div>
    <div class="with-sidebar">
      ${timelineCard(scope)}
      <div class="rows">
        ${card("why", "Why is it waiting?", whenLoaded(overview, longestWaits), allWaiters)}
        ${card("losses", "Recent losses", whenLoaded(pollTimeline(scope), losses), describeRange())}
      </div>
    </div>
    <div class="columns">
      ${card("oldest", "Oldest leases", whenLoaded(overview, oldestLeases), allLeases)}
      ${card("queues", "Longest queues", whenLoaded(overview, longestQueues))}
    </div>
  `;
  return { title: "Overview", content };
}

function conditionsCard(cluster) {
  const conditions = cluster.data?.conditions ?? [];
  if (!conditions.length) return nothing;
  const findings = conditions.map(({ level, cause, remedy }) => ({ level, text: cause, remedy }));
  // Until it is opened, the card is one line of the header, so it covers nothing, and moves nothing on a wide page.
  return html`
    <details id="conditions" class="card">
      <summary>
        <b>Needs attention</b> ${formatCount(conditions.length, "condition")}<span>: ${message(findings[0].text)}</span>
      </summary>
      ${whenLoaded(cluster, () => findingsTable(findings))}
      <a href="cluster">See the nodes</a>
    </details>
  `;
}

function totals({ held, waiting, marks }) {
  const cluster = pollCluster().data;
  const counts = cluster && countNodes(cluster);
  const nodesUp = counts ? `${counts.up}/${counts.total}` : "–";
  return html`
    <div class="totals">
      <a href=${leasesUrl({ state: "held" })}><b>${formatNumber(held)}</b> held</a>
      <a href=${leasesUrl({ state: "waiting" })}><b>${formatNumber(waiting)}</b> waiting</a>
      ${marks ? html`<a href=${leasesUrl({ marks: 1 })}><b>${formatNumber(marks)}</b> marked</a>` : nothing}
      <a href="cluster"><b>${nodesUp}</b> nodes up</a>
    </div>
    <p id="leader" class="muted">${cluster?.healthy ? `Leader: node ${cluster.leader}` : "No leader is confirmed"}</p>
  `;
}

function longestWaits({ waiting }) {
  const nobody = emptyState("Nobody is waiting.");
  if (!waiting) return nobody;
  const query = buildQuery({ ...getScope(), state: "waiting", limit: WAITERS_FETCHED });
  return whenLoaded(poll(`leases?${query}`), ({ leases }) => {
    const firstInLine = [...Map.groupBy(leases, lockKey).values()].map(([first]) => first).slice(0, MAX_CHAINS);
    const renderChain = ({ claim }) => html`<li>${blockerChain(claim, { limit: MAX_BLOCKERS_PER_CHAIN })}</li>`;
    return leases.length ? html`<ul class="entries">${repeat(firstInLine, claimKey, renderChain)}</ul>` : nobody;
  });
}

function oldestLeases({ oldest }) {
  const columns = [NAME, HOLDER, MODE, HELD_FOR];
  return table({ columns, rows: oldest.slice(0, MAX_ROWS), key: claimKey, empty: "No leases are held." });
}

function longestQueues({ queues }) {
  const columns = [
    { title: "Name", cell: (queue) => lockLink(queue) },
    { title: "Waiting", type: "number", cell: (queue) => formatNumber(queue.waiting) },
    { title: "Longest wait", type: "number", cell: (queue) => formatDuration(queue.longest) },
  ];
  return table({ columns, rows: queues.slice(0, MAX_ROWS), key: lockKey, empty: "No queues." });
}

function losses({ markers }) {
  // A lease on several names has a marker in each of their lanes.
  const byToken = new Map(markers.filter((marker) => marker.token).map((loss) => [loss.token, loss]));
  if (!byToken.size) return emptyState("No losses are recorded for this time range.");
  const renderLoss = (loss) => html`
    <li>
      <time>${formatTime(loss.time_ms)}</time>
      ${lockLink(loss, rangeParams())}
      <small>${nameText(loss.holder)} · ${formatOutcome(loss)}</small>
    </li>
  `;
  const latest = [...byToken.values()].reverse().slice(0, MAX_LOSSES);
  return html`
    <ul class="entries">${repeat(latest, (loss) => loss.token, renderLoss)}</ul>
    ${byToken.size > MAX_LOSSES ? html`<p class="total">Earlier losses are marked in the timeline.</p>` : nothing}
  `;
}
