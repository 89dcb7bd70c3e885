// The list of spreads, jobs and throttling rate limits. The server puts those that need attention first.
import { namespaceFilter, selectFilter, textFilter } from "../components/filters.js";
import { listPage, whenLoaded } from "../components/panel.js";
import { table } from "../components/table.js";
import { fillLevel, lockLink, plainText } from "../components/values.js";
import { formatNumber } from "../lib/format.js";
import { getParam, urlWith } from "../lib/router.js";
import { nameSearchQuery } from "../lib/search.js";
import { lockKey } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { attentionBadge } from "../work/attention.js";
import { describeAge, getAge, mayHaveOmissions, pollWork, readingWarnings } from "../work/reading.js";
import { replicaLoads } from "../work/replicas.js";
import { lastResults } from "../work/runs.js";
import { KINDS, remedyText, stateBadge } from "../work/state.js";

const PAGE_SIZE = 50;

const NO_WORK = html`
  No work is listed. A spread appears once a replica has started, and a rate limit while calls are waiting for it.
  A job appears once it has started with <code>overdue_after="26h"</code> or <code>--overdue-after 26h</code>, which
  states the longest acceptable time between two successes. Work that the key of <code>lessor web</code> may not see is
  left out.
`;

export function workPage() {
  const reading = pollWork({ namespace: getParam("namespace") });
  const filters = [
    textFilter("search", "Search names"),
    namespaceFilter(),
    selectFilter("kind", "Kind", "All kinds", Object.entries(KINDS)),
  ];
  const summary = () => html`<p id="reading">${attentionBadge(reading)} ${describeAge(reading)}</p>`;
  const list = html`
    <div class="filters">${filters.map(({ control }) => control)} ${reading.data ? summary() : nothing}</div>
    ${readingWarnings(reading)}
    ${whenLoaded(reading, () => workList(reading))}
  `;
  return listPage("Work", "Spreads, scheduled jobs, and rate limits for which calls are waiting.", list);
}

function workList(reading) {
  const age = getAge(reading);
  const columns = [
    { title: "Name", cell: (work) => html`${lockLink(work)}<small>${KINDS[work.kind]}</small>` },
    { title: "State", type: "shrink", cell: stateBadge },
    { title: "Details when read", type: "wide", cell: details },
    { title: "Load or runs", type: "wide glance", cell: (work) => glance(work, age) },
  ];
  const found = applyFilters(reading.data.work);
  // The cursor is an offset. The list may have shrunk since the link was made.
  const start = Math.max(0, Math.min(parseInt(getParam("cursor")) || 0, getLastPageStart(found.length)));
  const rows = found.slice(start, start + PAGE_SIZE);
  const key = (work) => `${work.kind} ${lockKey(work)}`;
  return html`
    <div class="work-list">${table({ columns, rows, key, empty: describeEmptiness(reading) })}</div>
    ${found.length > PAGE_SIZE ? pager(start, found.length) : nothing}
  `;
}

function applyFilters(all) {
  const matches = (work, text) => work.name.toLowerCase().includes(text.toLowerCase());
  const { namespace, search } = nameSearchQuery((text) => all.some((work) => matches(work, text)));
  const kind = getParam("kind");
  return all.filter(
    (work) => (!kind || work.kind === kind) && (!namespace || work.namespace === namespace) && matches(work, search),
  );
}

function describeEmptiness(reading) {
  if (reading.data.work.length) return "No work matches these filters.";
  return mayHaveOmissions(reading) ? "This reading found no work, but there may be some." : NO_WORK;
}

function details(work) {
  const { details, remedy, needs_attention } = work;
  if (!needs_attention || !remedy) return plainText(details);
  return html`${plainText(details)}<small><b>What to do:</b> ${remedyText(work)}</small>`;
}

function glance({ job, spread, limit }, age) {
  if (job) return lastResults(job, age);
  return spread ? replicaLoads(spread) : fillLevel({ units: limit.used, limit: limit.limit });
}

function getLastPageStart(total) {
  return Math.floor((total - 1) / PAGE_SIZE) * PAGE_SIZE;
}

function pager(start, total) {
  const end = Math.min(start + PAGE_SIZE, total);
  const link = (text, cursor, isEnabled) =>
    html`<a class="button" href=${isEnabled ? urlWith({ cursor: cursor > 0 ? cursor : null }) : nothing}>${text}</a>`;
  return html`
    <p class="total">${formatNumber(start + 1)} to ${formatNumber(end)} of ${formatNumber(total)}</p>
    <nav class="pager" aria-label="Pages of the list">
      ${link("First", 0, start)} ${link("Previous", start - PAGE_SIZE, start)} ${link("Next", end, end < total)}
    </nav>
  `;
}
