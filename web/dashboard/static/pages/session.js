// The page of one session, with everything that it holds and waits for.
import { claimKey, SORTABLE_COLUMNS } from "../components/lease-columns.js";
import { pagedList } from "../components/list.js";
import { card, emptyState, facts, whenLoaded } from "../components/panel.js";
import { nameText } from "../components/values.js";
import { formatDuration } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { getParam } from "../lib/router.js";
import { html, nothing } from "../lib/view.js";

export function sessionPage() {
  const id = getParam("id");
  const session = /^\d+$/.test(id) ? poll(`sessions/${id}`) : null;
  const exists = session !== null && session.error?.status !== 404;
  const missing = emptyState(html`This session has ended or never existed. <a href="sessions">See all sessions</a>.`);
  const content = html`
    <header class="page-header"><h1>Session ${id}</h1></header>
    ${card("session", "Client", exists ? whenLoaded(session, describeSession) : missing)}
    ${exists ? card("list", "Held and waited for", leaseList(id)) : nothing}
  `;
  return { title: `Session ${id}`, section: "sessions", content };
}

function describeSession({ holder, host, namespace, description, timeout, expires_in }) {
  return facts([
    ["Holder", holder && nameText(holder)],
    ["Host", host],
    ["Namespace", nameText(namespace)],
    ["Description", description],
    ["Timeout", formatDuration(timeout)],
    ["Expires in", formatDuration(expires_in)],
  ]);
}

function leaseList(session) {
  return pagedList({
    noun: "lease",
    scope: { session },
    columns: SORTABLE_COLUMNS,
    defaultSort: "claim",
    key: claimKey,
    empty: "This session holds nothing and is not waiting.",
  });
}
