// The state of a job, a spread or a rate limit.
import { levelBadge, message, plainText } from "../components/values.js";
import { html } from "../lib/view.js";

/** `moving` and `throttling` have no level, since they are neither good nor bad. */
const LEVELS = { ok: "good", running: "good", failed: "warning" };

export const KINDS = { job: "Job", spread: "Spread", limit: "Rate limit" };

export function stateBadge({ state, needs_attention }) {
  const level = needs_attention ? "fault" : LEVELS[state];
  return level ? levelBadge(level, state) : html`<span class="badge">${state}</span>`;
}

/** A remedy may name a holder, whose backticks are not markup. */
export function remedyText({ remedy, job, spread }) {
  const clients = job ? [job.running, job.last_failure] : (spread?.replicas ?? []);
  return clients.some((client) => client?.holder.includes("`")) ? plainText(remedy) : message(remedy);
}
