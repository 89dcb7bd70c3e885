// The list of all leases and waiters.
import { nameFilter, namespaceFilter, selectFilter, textFilter } from "../components/filters.js";
import { claimKey, SORTABLE_COLUMNS } from "../components/lease-columns.js";
import { pagedList } from "../components/list.js";
import { marksPage } from "../components/marks.js";
import { listPage } from "../components/panel.js";
import { describedLockLink, join, nameText } from "../components/values.js";
import { findUses } from "../lib/history.js";
import { pathsEqual, possiblePaths } from "../lib/paths.js";
import { getParam } from "../lib/router.js";
import { parseSearch } from "../lib/search.js";
import { html, nothing, redraw, retain } from "../lib/view.js";

const TYPING_PAUSE_MS = 500;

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
  if (getParam("marks")) return marksPage();
  const list = pagedList({
    noun: "lease",
    filters: [
      nameFilter("leases", "Search names and holders"),
      textFilter("holder", "Exact holder"),
      namespaceFilter(),
      selectFilter("mode", "Mode", "All modes", MODES),
      selectFilter("state", "State", "Held and waiting", STATES),
    ],
    columns: SORTABLE_COLUMNS,
    defaultSort: "claim",
    key: claimKey,
    empty: "No leases are held, and nobody is waiting.",
    footer: historyLink,
  });
  return listPage("Leases", "Everything that is held or waited for right now.", list);
}

/** A search finds only current leases, but a name that is free now may still have a history. */
function historyLink(leases) {
  const { whole, split } = parseSearch();
  if (!whole) return nothing;
  const filter = getParam("namespace");
  const paths = possiblePaths(whole);
  const past = filter ? { uses: [] } : hasTypingPaused(whole) ? findUses(paths) : { isLoading: true };
  if (past.isLoading) return html`<p class="total">Looking for past leases…</p>`;
  const current = leases.flatMap(({ namespace, resources }) => resources.map(({ path }) => ({ namespace, path })));
  const used = [...current, ...past.uses].filter((lock) => paths.some((path) => pathsEqual(path, lock.path)));
  // For a name that is not known anywhere, a link without a namespace opens the server's own.
  const namespaces = used.length ? [...new Set(used.map((lock) => lock.namespace))] : [filter];
  const linksTo = (namespace, name) => possiblePaths(name).map((path) => describedLockLink({ namespace, path }));
  const links = namespaces.flatMap((namespace) => linksTo(namespace, whole));
  if (split?.name) {
    // Both readings of the text are printed alike, so say which one this is.
    const suffix = html` in the namespace ${nameText(split.namespace)}`;
    links.push(...linksTo(split.namespace, split.name).map((link) => html`${link}${suffix}`));
  }
  const doubt = past.hasFailed ? "Other namespaces could not be searched." : nothing;
  return html`<p id="history-link" class="total">For past leases, open ${join(links, " or ")}. ${doubt}</p>`;
}

/** Each keystroke would otherwise make the leader scan its history. */
function hasTypingPaused(text) {
  return retain(`typed ${text}`, () => {
    const state = { hasPaused: false, dispose: () => clearTimeout(timer) };
    const timer = setTimeout(() => {
      state.hasPaused = true;
      redraw();
    }, TYPING_PAUSE_MS);
    return state;
  }).hasPaused;
}
