// Data tables. In narrow windows, a table with many columns shows each row as a block of labelled values.
import { getParam, urlWith } from "../lib/router.js";
import { html, nothing, repeat } from "../lib/view.js";
import { emptyState } from "./panel.js";

const MAX_COLUMNS_WHEN_NARROW = 3;

/**
 * Render `rows`, or the text `empty` if there are none. `key` identifies a row across updates.
 * A column has a `title` and a `cell` function, and optionally a CSS class `type` and the API's `sort` key.
 * `largestFirst` marks a key that the API sorts in descending order by default.
 */
export function table({ columns, rows, key, empty, defaultSort = "" }) {
  if (!rows.length) return emptyState(empty);
  const sort = getParam("sort") || defaultSort;
  const renderCell = (row, { title, cell, type }) =>
    html`<td class=${type ?? nothing} data-title=${title}>${cell(row)}</td>`;
  return html`
    <table class=${columns.length > MAX_COLUMNS_WHEN_NARROW ? "stacks" : nothing}>
      <thead><tr>${columns.map((column) => heading(column, sort))}</tr></thead>
      <tbody>${repeat(rows, key, (row) => html`<tr>${columns.map((column) => renderCell(row, column))}</tr>`)}</tbody>
    </table>
  `;
}

export function reverseSort(sort) {
  return sort.startsWith("-") ? sort.slice(1) : `-${sort}`;
}

function heading(column, sort) {
  if (!column.sort) return html`<th scope="col" class=${column.type ?? nothing}>${column.title}</th>`;
  // A column whose key starts with a minus sign sorts in reverse on the first click.
  const reversed = reverseSort(column.sort);
  const isActive = sort === column.sort || sort === reversed;
  const direction = sort.startsWith("-") === Boolean(column.largestFirst) ? "ascending" : "descending";
  const href = urlWith({ sort: sort === column.sort ? reversed : column.sort, cursor: null });
  return html`
    <th scope="col" class="sortable ${column.type ?? ""}" aria-sort=${isActive ? direction : nothing}>
      <a href=${href} data-in-place>${column.title}</a>
    </th>
  `;
}
