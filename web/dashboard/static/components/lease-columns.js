// The columns of the tables that list leases and waiters.
import { formatDuration } from "../lib/format.js";
import { lockUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { holderLink, lockLink, modeBadge, payload } from "./values.js";

export const claimKey = (lease) => lease.claim;

export const NAME = { title: "Name", cell: renderName };
export const HOLDER = { title: "Holder", cell: holderLink };
export const MODE = { title: "Mode", cell: (lease) => modeBadge(lease) };
export const TOKEN = { title: "Token", type: "number", cell: (lease) => lease.token ?? nothing };
export const HELD_FOR = { title: "Held for", type: "number", cell: (lease) => formatDuration(lease.held_for) };
export const EXPIRY = {
  title: "Expires in",
  type: "number",
  cell: (lease) => (lease.waiting ? nothing : formatDuration(lease.expires_in)),
};
export const DATA = { title: "Data", type: "wide", cell: payload };

/** All columns, for a list that the server sorts. */
export const SORTABLE_COLUMNS = [
  { ...NAME, sort: "name" },
  { ...HOLDER, sort: "holder" },
  MODE,
  { title: "State", cell: renderState },
  { ...HELD_FOR, title: "Age", sort: "age", largestFirst: true },
  { ...EXPIRY, sort: "expires" },
  { ...TOKEN, sort: "token" },
  DATA,
];

function renderName(lease) {
  const others = lease.resources.length - 1;
  return html`${lockLink(lease)}${others > 0 ? html` <span class="muted">and ${others} more</span>` : nothing}`;
}

function renderState(lease) {
  if (!lease.waiting) return "held";
  return html`<span class="badge waiting">waiting</span> <a href=${lockUrl(lease, { why: lease.claim })}>Why?</a>`;
}
