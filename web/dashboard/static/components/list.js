// A table that the server filters, sorts and pages, as specified by the page's URL.
import { formatCount, formatNumber } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { getParam, urlWith } from "../lib/router.js";
import { buildQuery } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { whenLoaded } from "./panel.js";
import { table } from "./table.js";

const PAGE_SIZE = 50;

/** The API's cursors only lead forward, so remember where each one came from. */
const previousCursors = new Map();

/**
 * Render one page of `/api/${noun}s`. `filters` are controls from filters.js, and `scope` holds parameters that the
 * user cannot change. The remaining options are passed to `table`.
 */
export function pagedList({ noun, filters = [], scope = {}, empty, ...tableOptions }) {
  const kind = `${noun}s`;
  const values = Object.fromEntries(filters.map(({ name }) => [name, getParam(name)]));
  const query = buildQuery({
    ...values,
    ...scope,
    sort: getParam("sort"),
    cursor: getParam("cursor"),
    limit: PAGE_SIZE,
  });
  const list = poll(`${kind}?${query}`, { key: `list ${kind} ${buildQuery(scope)}` });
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
    ${pager(list.data?.next)}
  `;
}

function summary(shown, total, noun) {
  if (!total) return nothing;
  return html`<p class="total">${shown < total ? `${formatNumber(shown)} of ` : ""}${formatCount(total, noun)}</p>`;
}

function pager(next) {
  const cursor = getParam("cursor");
  if (!cursor && !next) return nothing;
  const link = (text, target, isEnabled, onClick) =>
    html`<a class="button" href=${isEnabled ? urlWith({ cursor: target }) : nothing} @click=${onClick}>${text}</a>`;
  return html`
    <nav class="pager" aria-label="Pages of the list">
      ${link("First", null, cursor)}
      ${link("Previous", previousCursors.get(cursor), previousCursors.has(cursor))}
      ${link("Next", next, next, () => next && previousCursors.set(next, cursor))}
    </nav>
  `;
}
