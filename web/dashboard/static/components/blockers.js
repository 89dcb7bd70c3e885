// "Why is it waiting?": the chain of claims that block a waiter, down to the holders and their hosts.
import { escapeInvisible, formatDuration } from "../lib/format.js";
import { pathsEqual, pathsOverlap } from "../lib/paths.js";
import { poll } from "../lib/poll.js";
import { lockUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";
import { describePool, describeSilence } from "./lease-columns.js";
import { emptyState, whenLoaded } from "./panel.js";
import { holderLink, join, lockLink, plainText } from "./values.js";

/** Deeper levels are not indented further, so that a long chain still fits in a narrow card. */
const MAX_INDENT = 5;

/**
 * Explain why a claim is waiting. Link to the name's page for any blockers beyond `limit`.
 * If `lock` is given, the claim must be for that name.
 */
export function blockerChain(claim, { limit = Infinity, lock } = {}) {
  const chain = poll(`claims/${claim}/blockers`);
  if (chain.error?.status === 404) return emptyState(`Claim ${claim} has ended or never existed.`);
  return whenLoaded(chain, ({ lease, blockers, complete }) => {
    if (lock && !isClaimOn(lease, lock)) {
      return emptyState(html`Claim ${claim} is for another name, ${lockLink(lease, { why: claim })}.`);
    }
    if (!lease.waiting) return emptyState(html`The wait is over: ${holderLink(lease)} now holds ${lockLink(lease)}.`);
    const names = lease.resources.map(({ path }) => lockLink({ ...lease, path }, { why: claim }));
    if (lease.any_of?.size > names.length) names.push("…");
    const wanted = html`${lease.any_of ? `${describePool(lease.any_of)}: ` : nothing}${join(names, ", ")}`;
    return html`
      <div class="chain">
        <p><b>${holderLink(lease)}</b> has waited <b>${formatDuration(lease.held_for)}</b> for ${wanted}</p>
        <ol>${blockers.slice(0, limit).map(renderBlocker)}</ol>
        ${remainder(lease, blockers.length - limit, complete)}
      </div>
    `;
  });
}

function remainder(lease, count, isComplete) {
  if (count > 0) return html`<a href=${lockUrl(lease, { why: lease.claim })}>${count} more…</a>`;
  return isComplete ? nothing : html`<p class="muted">Further blockers are not shown.</p>`;
}

function isClaimOn({ namespace, resources, any_of }, lock) {
  const isAbridged = any_of?.size > resources.length;
  return namespace === lock.namespace && (isAbridged || resources.some(({ path }) => pathsOverlap(path, lock.path)));
}

function renderBlocker(blocker) {
  const { depth, reason, text, lease, host, pins, closed_for, path } = blocker;
  const isReader = lease?.resources.some((resource) => resource.mode === "read" && pathsEqual(resource.path, path));
  const state = lease?.waiting ? "waiting" : isReader ? "shared read" : "held";
  const details = [
    host && html`host <b>${host}</b>`,
    reason === "marked"
      ? `ends in ${formatDuration(lease.expires_in)}`
      : lease && `${state} for ${formatDuration(lease.held_for)}`,
    lease && describeSilence(lease),
    pins.length > 0 && `pinned by ${pins.map(escapeInvisible).join(", ")}`,
    closed_for && `${formatDuration(closed_for)} left`,
  ].filter(Boolean);
  return html`
    <li class=${reason === "queued" ? nothing : "root-cause"} aria-level=${depth + 1}
      .style=${`--depth: ${Math.min(depth, MAX_INDENT)}`}>
      <a class="quiet" href=${path ? lockUrl(blocker) : nothing}>${plainText(text)}</a>
      <small>${join(details, " · ")}</small>
    </li>
  `;
}
