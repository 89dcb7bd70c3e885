// The nodes of the cluster, and the findings of `lessor doctor`.
import { findingsTable, pollCluster } from "../components/health.js";
import { card, whenLoaded } from "../components/panel.js";
import { table } from "../components/table.js";
import { levelBadge } from "../components/values.js";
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
  const { leader, nodes = [] } = pollCluster().data ?? {};
  const key = `doctor ${leader} ${nodes.map((node) => !node.error)}`;
  const doctor = poll("doctor", { key, intervalMs: DOCTOR_INTERVAL_MS, needsLeader: false });
  const tally = doctor.data && !doctor.isStale
    ? `${formatCount(doctor.data.faults, "fault")}, ${formatCount(doctor.data.warnings, "warning")}`
    : "";
  const nodesTable = ({ nodes }) =>
    table({ columns: COLUMNS, rows: nodes, key: (node) => `${node.endpoint} ${node.node}`, empty: "No nodes." });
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
      tally,
    )}
  `;
  return { title: "Cluster", content };
}

function renderRole({ error, role }) {
  if (error) return html`${levelBadge("fault", "down")} ${error}`;
  if (role === "follower") return role;
  return levelBadge(role === "leader" ? "good" : "warning", role);
}
