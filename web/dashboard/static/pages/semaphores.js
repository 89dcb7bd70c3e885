// The list of semaphores and their fill levels.
import { nameFilter, namespaceFilter } from "../components/filters.js";
import { pagedList } from "../components/list.js";
import { listPage } from "../components/panel.js";
import { fillLevel, lockLink, payload } from "../components/values.js";
import { formatNumber } from "../lib/format.js";
import { lockKey } from "../lib/urls.js";

const COLUMNS = [
  { title: "Name", sort: "name", cell: (row) => lockLink(row) },
  { title: "Units in use", type: "wide", sort: "-fill", cell: fillLevel },
  { title: "Waiting", type: "number", sort: "-waiting", cell: (row) => formatNumber(row.waiting) },
  { title: "Lifetime", cell: (row) => (row.created ? "until deleted" : "while in use") },
  { title: "Data", type: "wide", cell: payload },
];

export function semaphoresPage() {
  const list = pagedList({
    noun: "semaphore",
    filters: [nameFilter("semaphores", "Search names"), namespaceFilter()],
    columns: COLUMNS,
    defaultSort: "name",
    key: lockKey,
    empty: "There are no semaphores.",
  });
  return listPage("Semaphores", "Names that several holders share, up to a limit of units.", list);
}
