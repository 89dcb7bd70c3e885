// The list of namespaces, with their usage and settings.
import { textFilter } from "../components/filters.js";
import { pagedList } from "../components/list.js";
import { listPage } from "../components/panel.js";
import { nameText } from "../components/values.js";
import { formatDuration, formatNumber } from "../lib/format.js";
import { pageUrl } from "../lib/urls.js";
import { html } from "../lib/view.js";
import { MAX_SPAN_MS } from "../timeline/range.js";

const SETTINGS = [
  ["default_ttl", "default TTL", formatDuration],
  ["ttl_max", "maximum TTL", formatDuration],
  ["lock_delay", "lock delay", formatDuration],
  ["session_grace", "session grace", formatDuration],
  ["claims_max", "maximum claims", formatNumber],
];

const link = (page, { name }, text) => html`<a href=${pageUrl(page, { namespace: name })}>${text}</a>`;

/** A namespace that is idle has only its past to show. */
function overviewLink({ name, claims }) {
  const href = pageUrl("", { namespace: name, window: claims ? null : MAX_SPAN_MS / 1000 });
  return html`<a href=${href}>${nameText(name)}</a>`;
}

const COLUMNS = [
  { title: "Name", sort: "name", cell: overviewLink },
  {
    title: "Held and waiting",
    type: "number",
    sort: "-claims",
    cell: (row) => link("leases", row, formatNumber(row.claims - row.standbys)),
  },
  {
    title: "Sessions",
    type: "number",
    sort: "-sessions",
    cell: (row) => link("sessions", row, formatNumber(row.sessions)),
  },
  { title: "Lifetime", cell: (row) => (row.created ? "until dropped" : "while in use or in the history") },
  { title: "Settings", type: "wide", cell: describeSettings },
];

export function namespacesPage() {
  const list = pagedList({
    noun: "namespace",
    filters: [textFilter("search", "Search namespaces")],
    columns: COLUMNS,
    defaultSort: "name",
    key: (row) => row.name,
    empty: "No namespace is in use.",
  });
  return listPage("Namespaces", "Separate sets of names, each with its own settings.", list);
}

function describeSettings({ settings }) {
  const parts = SETTINGS.filter(([key]) => settings[key]).map(
    ([key, label, format]) => `${label} ${format(settings[key])}`,
  );
  return parts.join(", ") || html`<span class="muted">defaults</span>`;
}
