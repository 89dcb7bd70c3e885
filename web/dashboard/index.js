// The overview page: node status, the oldest leases, the longest queues and recent losses.
import {
  callApi,
  element,
  formatDuration,
  formatEvent,
  renderBreakButton,
  renderEventTime,
  renderLockLink,
  renderTable,
  setStatus,
  startLiveUpdates,
} from "./common.js";

const LOOKBACK_EVENTS = 2000; // how many past events to scan for losses
const MAX_LOSSES = 20;

const losses = [];
const searchInput = document.querySelector("#search input");
let refresh = () => {};

function renderNodes(nodes) {
  const renderState = (node) => {
    if (node.error) return element("span", { className: "error" }, node.error);
    return element("span", { className: node.leads ? "ok" : "" }, node.leads ? "leader" : "follower");
  };
  const columns = [
    ["node", (node) => String(node.node ?? "")],
    ["state", renderState, "text"],
    ["endpoint", (node) => node.endpoint, "wide-only"],
    ["version", (node) => node.version ?? "", "wide-only"],
    ["clients", (node) => String(node.sessions ?? ""), "number"],
    ["revision", (node) => String(node.revision ?? ""), "number"],
  ];
  renderTable("nodes", columns, nodes, "No nodes.");
}

function renderConditions(conditions) {
  const columns = [
    ["level", ({ level }) => element("span", { className: level === "fault" ? "error" : "" }, level)],
    ["cause", (condition) => condition.cause, "text"],
    ["remedy", (condition) => condition.remedy, "text"],
  ];
  renderTable("conditions", columns, conditions, "None.");
  document.getElementById("conditions").hidden = !conditions.length;
}

function renderOldestLeases(leases) {
  const columns = [
    ["name", renderLockLink],
    ["holder", (lease) => lease.holder],
    ["held for", (lease) => formatDuration(lease.held_for), "number"],
    ["expires in", (lease) => formatDuration(lease.expires_in), "number wide-only"],
    ["", (lease) => renderBreakButton(lease, () => refresh()), "number"],
  ];
  renderTable("oldest", columns, leases, "No leases are held.");
}

function renderQueues(queues) {
  const columns = [
    ["name", renderLockLink],
    ["waiting", (queue) => String(queue.waiting), "number"],
    ["longest wait", (queue) => formatDuration(queue.longest), "number"],
  ];
  renderTable("queues", columns, queues, "No waiters.");
}

function renderLosses() {
  const columns = [
    ["time", renderEventTime],
    ["name", renderLockLink],
    ["holder", (event) => event.holder],
    ["reason", formatEvent, "text"],
  ];
  renderTable("losses", columns, losses, "No recent losses.");
}

async function updateSearchResults() {
  const term = searchInput.value.trim();
  const section = document.getElementById("results");
  section.hidden = !term;
  if (!term) return;
  const { leases, total } = await callApi(`leases?${new URLSearchParams({ search: term, limit: 50 })}`);
  const columns = [
    ["name", renderLockLink],
    ["holder", (lease) => lease.holder],
    ["", (lease) => `${lease.waiting ? "waiting" : "held"} for ${formatDuration(lease.held_for)}`, "number"],
  ];
  renderTable("results", columns, leases, "No leases or waiters have a matching name or holder.");
  const suffix = total > leases.length ? ` (first ${leases.length} of ${total})` : "";
  section.querySelector("h2").textContent = `Search results${suffix}`;
}

async function update() {
  const { nodes, conditions, leader, healthy } = await callApi("nodes");
  renderNodes(nodes);
  renderConditions(conditions);
  if (!healthy) {
    setStatus(leader ? "a majority of nodes is unreachable" : "no known leader", "error");
    return;
  }
  const { held, waiting, oldest, queues } = await callApi("overview");
  renderOldestLeases(oldest);
  renderQueues(queues);
  await updateSearchResults();
  const hasFault = conditions.some((condition) => condition.level === "fault");
  setStatus(`leader: node ${leader} · ${held} held · ${waiting} waiting`, hasFault ? "error" : "ok");
}

function onEvent(event) {
  if (event.kind !== "expired" && event.kind !== "broken") return;
  losses.unshift(event);
  losses.splice(MAX_LOSSES);
  renderLosses();
}

searchInput.addEventListener("input", () => refresh());
document.getElementById("search").addEventListener("submit", (event) => {
  event.preventDefault();
  refresh();
});
renderLosses();
const { nodes } = await callApi("nodes").catch(() => ({ nodes: [] }));
const latestRevision = Math.max(0, ...nodes.map((node) => node.revision ?? 0));
const since = Math.max(0, latestRevision - LOOKBACK_EVENTS);
refresh = startLiveUpdates(new URLSearchParams({ since }), update, onEvent);
