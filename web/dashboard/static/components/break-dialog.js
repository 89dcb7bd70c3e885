import { request } from "../lib/api.js";
import { formatPath } from "../lib/format.js";
import { refreshAll } from "../lib/poll.js";
import { html } from "../lib/view.js";
import { cancelButton, showDialog } from "./dialog.js";

/** Ask for a reason, and break the lease. The token guarantees that a later holder is never affected. */
export function showBreakDialog(lease) {
  showDialog({
    id: "break",
    title: `Break the lease on ${lease.resources.map(({ path }) => formatPath(path)).join(", ")}?`,
    content: html`
      <p>
        <b><bdi>${lease.holder}</bdi></b> holds it with token ${lease.token} and may still be working.
        The lock will pass to the next waiter.
      </p>
      <label>Reason (sent to the holder) <textarea name="reason" rows="2" maxlength="500" required></textarea></label>
    `,
    buttons: html`${cancelButton}<button class="danger">Break lease</button>`,
    async submit({ reason }) {
      await request(`api/leases/${lease.token}/break`, { body: { reason } });
      refreshAll();
    },
  });
}
