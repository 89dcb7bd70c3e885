// Shared by both pages: API access, table rendering, dialogs and live updates.
// Names are untrusted input: use them only in text nodes and URL parameters, never as HTML.

const UNREACHABLE = "cannot reach lessor web";
const REFRESH_THROTTLE_MS = 500;
const POLL_INTERVAL_MS = 5000;

/** Create an element with the given properties and children. Strings become text nodes. */
export function element(tag, properties = {}, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children.filter((child) => child !== null));
  return node;
}

/** Call the API and return the parsed response, or throw its error message. Uses POST if there is a body. */
export async function callApi(path, body) {
  const options = body ? { method: "POST", body: JSON.stringify(body) } : {};
  let response;
  try {
    response = await fetch(`api/${path}`, options);
  } catch {
    throw new Error(UNREACHABLE);
  }
  if (response.status === 401) {
    showLoginDialog();
    throw new Error("not logged in");
  }
  const result = await response.json();
  if (!response.ok) throw new Error(result.error);
  return result;
}

/** Prompt for the access token, and reload the page once it is accepted. */
function showLoginDialog() {
  if (document.getElementById("login")) return;
  const token = element("input", { type: "password", required: true, autocomplete: "current-password", placeholder: "Access token" });
  const errorText = element("p", { className: "error" });
  const form = element(
    "form",
    {},
    element("h2", {}, "Log in"),
    element("p", {}, "Ask the administrator of this server for the access token."),
    token,
    errorText,
    element("menu", {}, element("button", {}, "Log in")),
  );
  const dialog = element("dialog", { id: "login", onclose: () => dialog.remove() }, form);
  form.onsubmit = async (event) => {
    event.preventDefault();
    try {
      const response = await fetch("login", { method: "POST", body: JSON.stringify({ token: token.value }) });
      if (response.ok) location.reload();
      else errorText.textContent = (await response.json()).error;
    } catch {
      errorText.textContent = UNREACHABLE;
    }
  };
  document.body.append(dialog);
  dialog.showModal();
}

/** Update the status line in the page header. */
export function setStatus(text, className) {
  const status = document.getElementById("status");
  status.textContent = text;
  status.className = className;
}

/** Render a table in a section, or `emptyText` if there are no rows. Each column is [title, renderCell, className]. */
export function renderTable(sectionId, columns, rows, emptyText) {
  const container = document.querySelector(`#${sectionId} > div`);
  if (!rows.length) {
    container.replaceChildren(element("p", { className: "muted" }, emptyText));
    return;
  }
  const head = element("tr", {}, ...columns.map(([title, , className = ""]) => element("th", { className }, title)));
  const body = rows.map((row) =>
    element("tr", {}, ...columns.map(([, renderCell, className = ""]) => element("td", { className }, renderCell(row)))),
  );
  container.replaceChildren(element("table", {}, element("thead", {}, head), element("tbody", {}, ...body)));
}

/** Format a number of seconds for display: 45 s, 12 min, 2 h 5 min, 4 d 1 h. */
export function formatDuration(duration) {
  const seconds = Math.round(duration);
  if (seconds < 60) return `${seconds} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 10) return `${minutes} min ${seconds % 60} s`;
  if (minutes < 60) return `${minutes} min`;
  const hours = Math.floor(minutes / 60);
  return hours < 24 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

/** Format a single-segment path as a plain name, and any other path as /users/42. */
export function formatPath(path) {
  return path.length === 1 ? path[0] : `/${path.join("/")}`;
}

/** Format an event's kind, followed by its reason if it has one. */
export function formatEvent(event) {
  return event.why ? `${event.kind}: ${event.why}` : event.kind;
}

/** Build the query parameters that identify a lock. */
export function buildQuery({ namespace, path }) {
  const query = new URLSearchParams({ namespace });
  path.forEach((segment) => query.append("path", segment));
  return query;
}

/** Render a link to a lock's detail page. */
export function renderLockLink(lock) {
  const prefix = lock.namespace === "default" ? "" : `${lock.namespace}: `;
  return element("a", { href: `lock?${buildQuery(lock)}` }, prefix + formatPath(lock.path));
}

/** Render an event's timestamp, omitting the date if it is today. */
export function renderEventTime(event) {
  const time = event.time ? new Date(event.time) : null;
  const isToday = time && time.toDateString() === new Date().toDateString();
  return element("time", { title: event.time ?? "" }, time ? (isToday ? time.toLocaleTimeString() : time.toLocaleString()) : "");
}

/** Render a button that breaks a lease after asking for confirmation. */
export function renderBreakButton(lease, onBroken) {
  return element("button", { className: "danger", onclick: () => showBreakDialog(lease, onBroken) }, "Break…");
}

function showBreakDialog(lease, onBroken) {
  const reason = element("textarea", { required: true, rows: 2, maxLength: 500, placeholder: "Reason (sent to the holder)" });
  const errorText = element("p", { className: "error" });
  const form = element(
    "form",
    { method: "dialog" },
    element("h2", {}, `Break the lease on ${formatPath(lease.path)}?`),
    element("p", {}, `${lease.holder} holds it with token ${lease.token} and may still be working. The lock will pass to the next waiter.`),
    reason,
    errorText,
    element(
      "menu",
      {},
      element("button", { type: "button", onclick: () => dialog.close() }, "Cancel"),
      element("button", { className: "danger" }, "Break lease"),
    ),
  );
  const dialog = element("dialog", { onclose: () => dialog.remove() }, form);
  form.onsubmit = async (event) => {
    event.preventDefault();
    try {
      await callApi(`leases/${lease.token}/break`, { reason: reason.value });
      dialog.close();
      onBroken();
    } catch (error) {
      errorText.textContent = error.message;
    }
  };
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * Subscribe to events, and call `update` now, shortly after each event, and every few seconds. Calls never overlap.
 * Returns a function that requests an update.
 */
export function startLiveUpdates(query, update, onEvent, onMissed = () => {}) {
  let isUpdating = false;
  let isStale = false;
  async function refresh() {
    if (isUpdating) {
      isStale = true;
      return;
    }
    isUpdating = true;
    isStale = false;
    try {
      await update();
    } catch (error) {
      setStatus(error.message, "error");
    }
    setTimeout(() => {
      isUpdating = false;
      if (isStale) refresh();
    }, REFRESH_THROTTLE_MS);
  }
  // Browsers allow only six connections per host, so only visible pages keep an event stream open.
  let eventSource = null;
  let lastEventId = null;
  const disconnect = () => {
    eventSource?.close();
    eventSource = null;
  };
  const connect = () => {
    if (document.hidden || (eventSource && eventSource.readyState !== EventSource.CLOSED)) return;
    const params = new URLSearchParams(query);
    if (lastEventId !== null) params.set("since", lastEventId);
    eventSource = new EventSource(`api/events?${params}`);
    const listen = (type, callback) =>
      eventSource.addEventListener(type, (message) => {
        lastEventId = message.lastEventId;
        callback(JSON.parse(message.data));
        refresh();
      });
    listen("event", onEvent);
    listen("missed", onMissed);
  };
  const poll = () => {
    if (document.hidden) return;
    connect();
    refresh();
  };
  document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : poll()));
  addEventListener("pagehide", disconnect);
  addEventListener("pageshow", poll);
  setInterval(poll, POLL_INTERVAL_MS);
  poll();
  return refresh;
}
