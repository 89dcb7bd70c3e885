// The list of all leases and waiters.
import { namespaceFilter, selectFilter, textFilter } from "../components/filters.js";
import { claimKey, SORTABLE_COLUMNS } from "../components/lease-columns.js";
import { pagedList } from "../components/list.js";
import { listPage } from "../components/panel.js";
import { lockLink } from "../components/values.js";
import { parsePath } from "../lib/paths.js";
import { getParam } from "../lib/router.js";
import { html, nothing } from "../lib/view.js";

const MODES = [
  ["write", "Write (exclusive)"],
  ["read", "Read (shared)"],
  ["count", "Semaphore units"],
  ["observe", "Observe"],
];
const STATES = [
  ["held", "Held"],
  ["waiting", "Waiting"],
];

export function leasesPage() {
  const list = pagedList({
    noun: "lease",
    filters: [
      textFilter("search", "Search names and holders"),
      textFilter("holder", "Exact holder"),
      namespaceFilter(),
      selectFilter("mode", "Mode", "All modes", MODES),
      selectFilter("state", "State", "Held and waiting", STATES),
    ],
    columns: SORTABLE_COLUMNS,
    key: claimKey,
    empty: "No leases are held, and nobody is waiting.",
  });
  return listPage("Leases", "Everything that is held or waited for right now.", html`${list}${historyLink()}`);
}

/** A search finds only current leases, but a name that is free now may still have a history. */
function historyLink() {
  const text = getParam("search").trim();
  if (!text) return nothing;
  const lock = { namespace: getParam("namespace") || "default", path: parsePath(text) };
  return html`<p id="history-link" class="total">For past leases, open the page of the name ${lockLink(lock)}.</p>`;
}
