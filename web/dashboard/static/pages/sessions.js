// The list of client sessions.
import { namespaceFilter, textFilter } from "../components/filters.js";
import { pagedList } from "../components/list.js";
import { listPage } from "../components/panel.js";
import { nameText } from "../components/values.js";
import { formatDuration, formatNumber } from "../lib/format.js";
import { pageUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";

const sessionLink = ({ session }, text) => html`<a href=${pageUrl("session", { id: session })}>${text}</a>`;

const COLUMNS = [
  { title: "Session", sort: "session", cell: (row) => sessionLink(row, `Session ${row.session}`) },
  { title: "Holder", sort: "holder", cell: (row) => (row.holder ? nameText(row.holder) : nothing) },
  { title: "Host", sort: "host", cell: (row) => row.host ?? nothing },
  { title: "Namespace", cell: (row) => nameText(row.namespace) },
  { title: "Description", cell: (row) => row.description || nothing },
  { title: "Held", type: "number", sort: "-held", cell: (row) => formatNumber(row.held) },
  { title: "Waiting", type: "number", sort: "-waiting", cell: (row) => formatNumber(row.waiting) },
  { title: "Expires in", type: "number", cell: (row) => formatDuration(row.expires_in) },
];

export function sessionsPage() {
  const list = pagedList({
    noun: "session",
    filters: [textFilter("search", "Search holders, hosts and descriptions"), namespaceFilter()],
    columns: COLUMNS,
    defaultSort: "session",
    key: (row) => row.session,
    empty: "No client has a session.",
  });
  return listPage("Sessions", "The connected clients. Open a session to see what it holds.", list);
}
