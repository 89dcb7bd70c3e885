import { request } from "../lib/api.js";
import { escapeInvisible, formatCount, formatPath } from "../lib/format.js";
import { html } from "../lib/view.js";
import { showDialog } from "./dialog.js";
import { nameText } from "./values.js";

export const REASON = html`
  <input name="reason" maxlength="500" autocomplete="off" required
    pattern=".*\\S.*" title="Say why. It cannot be blank.">
`;

export function describeTarget(namespace, resources) {
  return `${resources.map(({ path }) => formatPath(path)).join(", ")} in the namespace ${escapeInvisible(namespace)}`;
}

/** Say what to do instead if the server's key may not break these leases or marks. */
export function breakAdvice({ break_command }, [{ token }, ...others], action) {
  return html`
    <p class="break-advice muted">
      The key of <code>lessor web</code> may not ${action}. With a key that has the right <code>manage</code>, run
      <code>${break_command} --token ${others.length ? "TOKEN" : token} --reason "why"</code>
    </p>
  `;
}

/** Ask for a reason, and break the lease. The token guarantees that a later holder is never affected. */
export function showBreakDialog(lease, { otherHolders, waiters, onBroken }) {
  showDialog({
    id: "break",
    title: `Break the lease on ${describeTarget(lease.namespace, lease.resources)}?`,
    content: html`
      <p>
        <b>${nameText(lease.holder)}</b> holds it with token ${lease.token} and may still be working.
        ${describeEffect(otherHolders, waiters)}
      </p>
      <label>Reason (required, and sent to the holder) ${REASON}</label>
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
