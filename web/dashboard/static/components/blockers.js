// "Why is it waiting?": the chain of claims that block a waiter, down to the holders and their hosts.
import { formatDuration } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { lockUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { emptyState, whenLoaded } from "./panel.js";
import { holderLink, lockLink } from "./values.js";

/** Deeper levels are not indented further, so that a long chain still fits in a narrow card. */
const MAX_INDENT = 5;

/** Explain why a claim is waiting. Link to the name's page for any blockers beyond `limit`. */
export function blockerChain(claim, limit = Infinity) {
  const chain = poll(`claims/${claim}/blockers`);
  if (chain.error?.status === 404) return emptyState("This claim is no longer waiting.");
  return whenLoaded(chain, ({ lease, blockers, complete }) => {
    if (!lease.waiting) return emptyState(html`The wait is over: ${holderLink(lease)} now holds ${lockLink(lease)}.`);
    const blocked = new Set(blockers.map((blocker) => blocker.blocks));
    return html`
      <div class="chain">
        <p>
          <b>${holderLink(lease)}</b> has waited <b>${formatDuration(lease.held_for)}</b> for
          ${lease.resources.map(({ path }, i) => html`${i ? ", " : ""}${lockLink({ ...lease, path }, { why: claim })}`)}
        </p>
        <ol>${blockers.slice(0, limit).map((blocker) => renderBlocker(blocker, !blocked.has(blocker.lease?.claim)))}</ol>
        ${blockers.length > limit ? html`<a href=${lockUrl(lease, { why: claim })}>${blockers.length - limit} more…</a>` : nothing}
        ${complete || blockers.length > limit ? nothing : html`<p class="muted">Further blockers are not shown.</p>`}
      </div>
    `;
  });
}

function renderBlocker(blocker, isRootCause) {
  const { depth, text, lease, host, pins, closed_for, path } = blocker;
  const details = [
    host && html`host <b>${host}</b>`,
    lease && `${lease.waiting ? "waiting" : "held"} for ${formatDuration(lease.held_for)}`,
    pins.length > 0 && `pinned by ${pins.join(", ")}`,
    closed_for && `${formatDuration(closed_for)} left`,
  ].filter(Boolean);
  return html`
    <li class=${isRootCause ? "root-cause" : nothing} aria-level=${depth + 1} .style=${`--depth: ${Math.min(depth, MAX_INDENT)}`}>
      <a class="quiet" href=${path ? lockUrl(blocker) : nothing}>${text}</a>
      <small>${details.map((detail, i) => html`${i ? " · " : ""}${detail}`)}</small>
    </li>
  `;
}
