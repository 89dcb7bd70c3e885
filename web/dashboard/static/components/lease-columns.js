// The columns of the tables that list leases and waiters.
import { formatCount, formatDuration } from "../lib/format.js";
import { lockUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { holderLink, lockLink, modeBadge, payload } from "./values.js";

export const claimKey = (lease) => lease.claim;

export const NAME = { title: "Name", cell: renderName };
export const HOLDER = { title: "Holder", cell: renderHolder };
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

/** Say that a claim's client seems to have gone, if it does. */
export function describeSilence({ unresponsive_for }) {
  return typeof unresponsive_for === "number" && `unresponsive for ${formatDuration(unresponsive_for)}`;
}

export const describePool = ({ count, size }) => `any ${count} of ${formatCount(size, "name")}`;

function renderHolder(lease) {
  const notes = [lease.orphaned && "session timed out", describeSilence(lease), lease.passed_over && "passed over"];
  const note = notes.filter(Boolean).join(", ");
  return html`${holderLink(lease)}${note ? html`<div class="muted">${note}</div>` : nothing}`;
}

function renderName(lease) {
  if (lease.any_of) return html`${lockLink(lease)} <span class="muted">(${describePool(lease.any_of)})</span>`;
  const others = lease.resources.length - 1;
  return html`${lockLink(lease)}${others > 0 ? html` <span class="muted">and ${others} more</span>` : nothing}`;
}

function renderState(lease) {
  if (!lease.waiting) return "held";
  return html`<span class="badge waiting">waiting</span> <a href=${lockUrl(lease, { why: lease.claim })}>Why?</a>`;
}
