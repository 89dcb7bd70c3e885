// Marks: names, or units of a rate limit, that stay taken until a set time although nobody holds them.
import { formatCount, formatDuration } from "../lib/format.js";
import { poll, refreshAll } from "../lib/poll.js";
import { getParam, urlWith } from "../lib/router.js";
import { buildQuery } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { describeTarget, REASON, requestBreak } from "./break-dialog.js";
import { showDialog } from "./dialog.js";
import { card, whenLoaded } from "./panel.js";
import { table } from "./table.js";
import { lockLink, nameText } from "./values.js";

const COLUMNS = [
  { title: "Name", cell: (mark) => lockLink(mark) },
  { title: "Set by", cell: (mark) => nameText(mark.holder) },
  { title: "Units", type: "number", cell: (mark) => mark.units ?? nothing },
  { title: "Age", type: "number", cell: (mark) => formatDuration(mark.set_ago) },
  { title: "Ends in", type: "number", cell: (mark) => formatDuration(mark.ends_in) },
];

export function marksPage() {
  const page = poll(`marks?${buildQuery({ namespace: getParam("namespace"), cursor: getParam("cursor") })}`);
  const render = ({ marks, next }) => html`
    ${table({ columns: COLUMNS, rows: marks, key: (mark) => mark.token, empty: "No marks." })}
    ${next ? html`<p class="total"><a href=${urlWith({ cursor: next })}>Newer marks</a></p>` : nothing}
  `;
  const content = html`
    <header class="page-header"><h1>Marks</h1></header>
    ${card("marks", "Oldest first", whenLoaded(page, render))}
  `;
  return { title: "Marks", section: "leases", content };
}

export function markVerdict(mark, canClear) {
  return html`
    <p class="verdict">Marked by ${nameText(mark.holder)} ${formatDuration(mark.set_ago)} ago.</p>
    <p>
      Nobody holds the name, but it stays taken for another ${formatDuration(mark.ends_in)}.
      ${canClear ? html`<button class="break" @click=${() => showClearDialog(mark)}>Clear…</button>` : nothing}
    </p>
  `;
}

export function describeRateLimit({ units, waiting, per, next_free_in }) {
  const times = per ? ` in the last ${formatDuration(per)}; the next is free in ${formatDuration(next_free_in)}` : "";
  return `Rate limit: ${formatCount(units, "unit")} used${times}. ${formatCount(waiting, "call")} waiting.`;
}

export function describeQuota({ period, units, resets_in }) {
  const used = `${formatCount(units, "unit")} used in the period ${period}`;
  return `Quota: ${used}. It resets in ${formatDuration(resets_in)}.`;
}

function showClearDialog({ namespace, path, token }) {
  showDialog({
    id: "break",
    title: `Clear the mark on ${describeTarget(namespace, [{ path }])}?`,
    content: html`
      <p>The work that it stands for can then run again.</p>
      <label>Reason ${REASON}</label>
    `,
    action: { text: "Clear mark", style: "danger" },
    async submit({ reason }) {
      await requestBreak(token, reason);
      refreshAll();
    },
  });
}
