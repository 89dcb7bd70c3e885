// Says how many jobs and spreads need attention. It says that none does only if the reading proves it.
import { levelBadge } from "../components/values.js";
import { formatCount, formatNumber } from "../lib/format.js";
import { pageUrl } from "../lib/urls.js";
import { html } from "../lib/view.js";
import { isOld, pollWork } from "./reading.js";

export function attentionLink(scope) {
  const badge = attentionBadge(pollWork(scope, { isOptional: true }));
  return html`<p id="attention"><a href=${pageUrl("work", scope)}>Work ${badge}</a></p>`;
}

export function attentionBadge(reading) {
  const { data, error } = reading;
  if (!data) return error ? levelBadge("warning", "could not be read") : html`<span class="badge">reading…</span>`;
  const count = data.work.filter((work) => work.needs_attention).length;
  const doubt = reading.isStale || isOld(reading) ? "out of date" : data.complete ? "" : "incomplete";
  if (count) {
    const text = `${formatNumber(count)} ${count === 1 ? "needs" : "need"} attention`;
    return levelBadge("fault", doubt ? `${text} · reading ${doubt}` : text);
  }
  // A failure is no alert until the job is overdue, but it is not good news either.
  const failed = data.work.filter((work) => work.job?.failures).length;
  if (failed && !doubt) return levelBadge("warning", `${formatCount(failed, "job")} failed, none overdue yet`);
  if (doubt) return levelBadge("warning", `reading ${doubt}`);
  return data.work.length ? levelBadge("good", "none needs attention") : html`<span class="badge">none listed</span>`;
}
