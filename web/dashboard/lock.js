// The detail page for one lock: its availability, holders, waiters and history.
import {
  buildQuery,
  callApi,
  element,
  formatDuration,
  formatEvent,
  formatPath,
  renderBreakButton,
  renderEventTime,
  renderTable,
  setStatus,
  startLiveUpdates,
} from "./common.js";

const MAX_HISTORY = 200;
const MAX_HOLDERS_IN_SUMMARY = 5;

const query = new URLSearchParams(location.search);
const lock = { namespace: query.get("namespace") ?? "default", path: query.getAll("path") };
const history = [];
let hasMissedEvents = false;
let refresh = () => {};

document.title = `${formatPath(lock.path)} – lessor`;
document.getElementById("name").textContent = formatPath(lock.path);
if (lock.namespace !== "default") {
  document.getElementById("name").append(element("span", { className: "muted" }, ` in ${lock.namespace}`));
}

const isLockPath = (path) => path.length === lock.path.length && path.every((segment, i) => segment === lock.path[i]);

function formatMode(lease) {
  const { path, count, mode } = lease.resources.find((resource) => isLockPath(resource.path)) ?? lease.resources[0];
  const suffix = isLockPath(path) ? "" : ` on ${formatPath(path)}`;
  return (count ? `${count} units` : mode) + suffix;
}

/** Return sentences that explain whether the lock is free and, if not, what blocks it. */
function describeAvailability({ leases, closed_for, lapsed, pins, semaphore }) {
  const holders = leases.filter((lease) => !lease.waiting);
  const lines = holders.slice(0, MAX_HOLDERS_IN_SUMMARY).map((lease) => {
    const expiry = pins.length ? "does not expire while pinned" : `expires in ${formatDuration(lease.expires_in)} unless renewed`;
    return `Held by ${lease.holder} (${formatMode(lease)}) for ${formatDuration(lease.held_for)}; the lease ${expiry}.`;
  });
  if (holders.length > lines.length) lines.push(`Also held by ${holders.length - lines.length} more.`);
  if (semaphore) lines.push(`${semaphore.units} of ${semaphore.limit} units are in use.`);
  if (pins.length) lines.push(`Pinned by ${pins.join(", ")}.`);
  if (closed_for) lines.push(`Unavailable for another ${formatDuration(closed_for)} because the last lease was lost (lock delay).`);
  if (lapsed) lines.push(`${lapsed.holder} lost the lease ${formatDuration(lapsed.ended_ago)} ago: ${lapsed.why}.`);
  if (!holders.length && !closed_for) lines.unshift(leases.length ? "The lock is not held, but it has waiters." : "The lock is free.");
  return lines;
}

async function update() {
  const details = await callApi(`name?${buildQuery(lock)}`);
  const list = document.querySelector("#availability ul");
  list.replaceChildren(...describeAvailability(details).map((line) => element("li", {}, line)));
  const holderColumns = [
    ["holder", (lease) => lease.holder],
    ["mode", formatMode, "text"],
    ["token", (lease) => String(lease.token), "number wide-only"],
    ["held for", (lease) => formatDuration(lease.held_for), "number"],
    ["expires in", (lease) => formatDuration(lease.expires_in), "number"],
    ["", (lease) => renderBreakButton(lease, () => refresh()), "number"],
  ];
  renderTable("holders", holderColumns, details.leases.filter((lease) => !lease.waiting), "No holders.");
  const waiterColumns = [
    ["holder", (lease) => lease.holder],
    ["mode", formatMode, "text"],
    ["wait time", (lease) => formatDuration(lease.held_for), "number"],
  ];
  renderTable("waiters", waiterColumns, details.leases.filter((lease) => lease.waiting), "No waiters.");
  setStatus("live", "ok");
}

function renderHistory() {
  const columns = [
    ["time", renderEventTime],
    ["event", formatEvent, "text"],
    ["holder", (event) => event.holder],
    ["token", (event) => String(event.token ?? ""), "number wide-only"],
  ];
  renderTable("history", columns, history, hasMissedEvents ? "No events in the retained history." : "No events yet.");
}

function onEvent(event) {
  if (event.kind === "renewed") return; // renewals would drown out everything else
  history.unshift(event);
  history.splice(MAX_HISTORY);
  renderHistory();
}

function onMissed() {
  hasMissedEvents = true;
  renderHistory();
}

const eventQuery = buildQuery(lock);
eventQuery.set("since", 0);
renderHistory();
refresh = startLiveUpdates(eventQuery, update, onEvent, onMissed);
