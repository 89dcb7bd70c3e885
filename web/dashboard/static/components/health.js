// The health of the cluster and of the connection to it, as shown on every page.
import { formatCount, formatTime } from "../lib/format.js";
import { findMissingRight, poll } from "../lib/poll.js";
import { html, nothing } from "../lib/view.js";
import { table } from "./table.js";
import { levelBadge, message } from "./values.js";

/** The health has its own interval, because it must not wait for requests that an outage holds up. */
const INTERVAL_MS = 1000;

const isKeyRefused = ({ nodes, healthy }) => !healthy && nodes.some((node) => node.key_refused);
const isUnreachable = ({ nodes, healthy }) => !healthy && nodes.every((node) => node.error);

export function pollCluster() {
  return poll("nodes", { intervalMs: INTERVAL_MS, needsLeader: false });
}

/** Count all members, including those that are not among the server's endpoints. */
export function countNodes({ nodes, others }) {
  const states = [...nodes.map((node) => !node.error), ...others.map((member) => member.heard)];
  return { up: states.filter(Boolean).length, total: states.length };
}

export function statusBadge({ data, error, isStale, isUnanswered }) {
  if (error) return levelBadge("fault", error.status === 401 ? "not logged in" : "disconnected");
  if (isUnanswered) return levelBadge("fault", "no response");
  if (!data || isStale) return html`<span class="muted">connecting…</span>`;
  if (isKeyRefused(data)) return levelBadge("fault", "key refused");
  if (isUnreachable(data)) return levelBadge("fault", "cluster unreachable");
  if (!data.healthy) return levelBadge("fault", data.leader ? "no majority" : "no leader");
  const leader = `leader: node ${data.leader}`;
  const countConditions = (level) => data.conditions.filter((condition) => condition.level === level).length;
  const [faults, warnings] = ["fault", "warning"].map(countConditions);
  const { up, total } = countNodes(data);
  if (faults) return levelBadge("fault", `${formatCount(faults, "fault")} · ${leader}`);
  if (findMissingRight()) return levelBadge("warning", `missing right · ${leader}`);
  if (up < total) return levelBadge("warning", `${formatCount(total - up, "node")} down · ${leader}`);
  if (warnings) return levelBadge("warning", `${formatCount(warnings, "warning")} · ${leader}`);
  return levelBadge("good", html`cluster healthy<span class="optional"> · ${leader}</span>`);
}

/** Explain why the rest of the page is out of date or incomplete. */
export function connectionAlert({ data, error, isUnanswered, updatedAt }) {
  const alert = (title, text) => html`<p id="outage" role="alert"><b>${title}</b> ${text}</p>`;
  if (error?.status === 401) return nothing; // the login dialog is open
  if (error || isUnanswered) {
    const age = updatedAt ? `This page was last updated at ${formatTime(updatedAt)}. ` : "";
    return alert(`Disconnected: ${error?.message ?? "lessor web is not responding"}.`, `${age}Retrying…`);
  }
  if (!data || data.healthy) {
    const refusal = findMissingRight();
    return refusal ? alert("The key of lessor web lacks a right for this page:", message(refusal.message)) : nothing;
  }
  if (isKeyRefused(data)) {
    const reason = message(data.nodes.find((node) => node.key_refused).error);
    return alert("The cluster refuses lessor web:", html`${reason}. This page is out of date.`);
  }
  const nodesLink = html`<a href="cluster">See the nodes</a>`;
  if (isUnreachable(data)) {
    return alert("No node is responding to lessor web.", html`This page may be out of date. ${nodesLink}`);
  }
  const cause = data.leader ? "a majority of the nodes is unreachable" : "no leader is known";
  const text = html`No leases can be granted or renewed, and this page may be out of date. ${nodesLink}`;
  return alert(`The cluster is unavailable: ${cause}.`, text);
}

/** Render conditions or the findings of `doctor`, given as { level, text, remedy }. */
export function findingsTable(findings) {
  const renderFinding = ({ text, remedy }) =>
    html`${message(text)}${remedy ? html`<small><b>Remedy:</b> ${message(remedy)}</small>` : nothing}`;
  const columns = [
    { title: "Level", type: "shrink", cell: ({ level }) => levelBadge(level) },
    { title: "Finding", cell: renderFinding },
  ];
  return table({ columns, rows: findings, key: (_, index) => index, empty: "No findings." });
}
