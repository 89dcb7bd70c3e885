// A table that the server filters, sorts and pages, as specified by the page's URL.
import { formatCount, formatNumber } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { getParam, urlWith } from "../lib/router.js";
import { buildQuery } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { whenLoaded } from "./panel.js";
import { reverseSort, table } from "./table.js";

const PAGE_SIZE = 50;
const PREVIOUS_PAGE_INTERVAL_MS = 60_000;

/**
 * Render one page of `/api/${noun}s`. `filters` are controls from filters.js, and `scope` holds parameters that the
 * user cannot change. `footer` renders something below the rows that it is given.
 * The remaining options are passed to `table`, and must include `defaultSort`.
 */
export function pagedList({ noun, filters = [], scope = {}, empty, footer = () => nothing, ...tableOptions }) {
  const kind = `${noun}s`;
  const values = Object.fromEntries(filters.map(({ name }) => [name, getParam(name)]));
  const params = {
    ...Object.assign({}, values, ...filters.map(({ query }) => query)),
    ...scope,
    sort: getParam("sort") || tableOptions.defaultSort,
    cursor: getParam("cursor"),
    limit: PAGE_SIZE,
  };
  const list = poll(`${kind}?${buildQuery(params)}`, { key: `list ${kind} ${buildQuery(scope)}` });
  const isFiltered = Object.values(values).some(Boolean);
  const clearUrl = urlWith({ ...Object.fromEntries(filters.map(({ name }) => [name, null])), cursor: null });
  const emptyText = getParam("cursor") ? `No more ${kind}.` : isFiltered ? `No ${kind} match these filters.` : empty;
  return html`
    <div class="filters">
      ${filters.map(({ control }) => control)}
      ${isFiltered ? html`<a href=${clearUrl} data-in-place>Clear filters</a>` : nothing}
    </div>
    ${whenLoaded(list, ({ [kind]: rows, total }) => [
      table({ ...tableOptions, rows, empty: emptyText }),
      summary(rows.length, total, noun),
    ])}
    ${pager(kind, params, list.data?.next)}
    ${footer(list.data?.[kind] ?? [])}
  `;
}

function summary(shown, total, noun) {
  if (!total) return nothing;
  return html`<p class="total">${shown < total ? `${formatNumber(shown)} of ` : ""}${formatCount(total, noun)}</p>`;
}

function pager(kind, params, next) {
  if (!params.cursor && !next) return nothing;
  // Cursors only lead forward. Reading one page in reverse order from this cursor ends at the previous page's cursor.
  const reversed = buildQuery({ ...params, sort: reverseSort(params.sort) });
  const previous = params.cursor && poll(`${kind}?${reversed}`, { intervalMs: PREVIOUS_PAGE_INTERVAL_MS }).data;
  const link = (text, cursor, isEnabled) =>
    html`<a class="button" href=${isEnabled ? urlWith({ cursor }) : nothing}>${text}</a>`;
  return html`
    <nav class="pager" aria-label="Pages of the list">
      ${link("First", null, params.cursor)} ${link("Previous", previous?.next, previous)} ${link("Next", next, next)}
    </nav>
  `;
}
