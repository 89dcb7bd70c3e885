// The nodes of the cluster, and the findings of `lessor doctor`.
import { findingsTable, pollCluster } from "../components/health.js";
import { card, whenLoaded } from "../components/panel.js";
import { table } from "../components/table.js";
import { levelBadge, message } from "../components/values.js";
import { formatCount, formatDuration, formatNumber, formatSize } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { html, nothing } from "../lib/view.js";

const DOCTOR_INTERVAL_MS = 10_000;

const numberColumn = (title, key, format = formatNumber) => ({
  title,
  type: "number",
  cell: (node) => (typeof node[key] === "number" ? format(node[key]) : nothing),
});

const COLUMNS = [
  { title: "Node", cell: ({ node, member }) => ((node ?? member) ? `Node ${node ?? member}` : "Unknown") },
  { title: "Role", cell: renderRole },
  { title: "Endpoint", cell: (node) => html`<code>${node.endpoint}</code>` },
  { title: "Version", cell: (node) => node.version ?? nothing },
  numberColumn("Lag", "lag", (lag) => formatCount(lag, "slot")),
  numberColumn("Uptime", "uptime", formatDuration),
  numberColumn("Free disk", "disk_free_bytes", formatSize),
  numberColumn("Sessions", "sessions"),
  numberColumn("Held", "held"),
  numberColumn("Waiting", "waiting"),
  numberColumn("Revision", "revision"),
];

export function clusterPage() {
  // Findings from before an outage or a recovery must not be shown beside the nodes as they are now.
  const { leader, nodes = [], conditions = [] } = pollCluster().data ?? {};
  const key = `doctor ${leader} ${nodes.map((node) => !node.error)} ${conditions.map(({ name, node }) => name + node)}`;
  const doctor = poll("doctor", { key, intervalMs: DOCTOR_INTERVAL_MS, needsLeader: false });
  const nodesTable = ({ nodes, others }) => {
    const rows = [...nodes, ...others].sort((a, b) => (a.node ?? a.member) - (b.node ?? b.member));
    return table({ columns: COLUMNS, rows, key: (node) => `${node.endpoint} ${node.node}`, empty: "No nodes." });
  };
  const content = html`
    <header class="page-header">
      <h1>Cluster</h1>
      <p>The nodes, and the same checks as <code>lessor doctor</code>.</p>
    </header>
    ${card("nodes", "Nodes", whenLoaded(pollCluster(), nodesTable))}
    ${card(
      "doctor",
      "Doctor",
      whenLoaded(doctor, ({ findings }) => findingsTable(findings)),
      doctor.data && !doctor.isStale ? tally(doctor) : nothing,
    )}
  `;
  return { title: "Cluster", content };
}

function tally({ data, updatedAt }) {
  const age = formatDuration(Math.ceil((Date.now() - updatedAt) / 1000));
  return `${formatCount(data.faults, "fault")}, ${formatCount(data.warnings, "warning")}, checked ${age} ago`;
}

function renderRole({ error, role, heard }) {
  if (heard !== undefined) {
    const badge = heard ? levelBadge("good", "up") : levelBadge("fault", "down");
    return html`${badge} <small>according to the others; it is not an endpoint of lessor web</small>`;
  }
  if (error) return html`${levelBadge("fault", "down")} ${message(error)}`;
  if (role === "follower") return role;
  return levelBadge(role === "leader" ? "good" : "warning", role);
}
