import { request } from "../lib/api.js";
import { escapeInvisible, formatCount, formatPath } from "../lib/format.js";
import { html } from "../lib/view.js";
import { showDialog } from "./dialog.js";

/** Ask for a reason, and break the lease. The token guarantees that a later holder is never affected. */
export function showBreakDialog(lease, { otherHolders, waiters, onBroken }) {
  showDialog({
    id: "break",
    title: `Break the lease on ${lease.resources.map(({ path }) => formatPath(path)).join(", ")}?`,
    content: html`
      <p>
        <b><bdi>${escapeInvisible(lease.holder)}</bdi></b> holds it with token ${lease.token} and may still be working.
        ${describeEffect(otherHolders, waiters)}
      </p>
      <label>Reason (sent to the holder) <input name="reason" maxlength="500" autocomplete="off" required></label>
    `,
    action: { text: "Break lease", style: "danger" },
    async submit({ reason }) {
      await requestBreak(lease.token, reason);
      await onBroken(lease);
    },
  });
}

export function requestBreak(token, reason) {
  // The API rejects control characters, and pasted text may contain tabs.
  return request(`api/leases/${token}/break`, { body: { reason: reason.replace(/\p{Cc}+/gu, " ") } });
}

function describeEffect(otherHolders, waiters) {
  const others = otherHolders ? `${formatCount(otherHolders, "other lease")} will still be held. ` : "";
  return others + (waiters ? "The next waiter proceeds once nothing else blocks it." : "Nobody is waiting.");
}
