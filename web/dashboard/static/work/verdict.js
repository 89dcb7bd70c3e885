// The verdict on the work of one name, with which its page begins, as `lessor show` does.
import { card, whenLoaded } from "../components/panel.js";
import { message, plainText } from "../components/values.js";
import { html, nothing } from "../lib/view.js";
import { describeAge, getAge, readingWarnings } from "./reading.js";
import { replicasTable } from "./replicas.js";
import { describeDeadline, runsTable } from "./runs.js";
import { unownedShards } from "./shards.js";
import { KINDS, remedyText, stateBadge } from "./state.js";

/** Most names have no work, and then there is nothing to show unless the reading is in doubt. */
export function workVerdicts(reading) {
  const { data, error } = reading;
  if (error && !data?.work.length) {
    const reason = message(error.message);
    return html`<p class="stale-note">Could not check for a job or a spread of this name: ${reason}</p>`;
  }
  const renderCard = (work) => {
    const content = whenLoaded(reading, () => verdict(work, getAge(reading)));
    return card(`work-${work.kind}`, KINDS[work.kind], content, describeAge(reading));
  };
  return html`${readingWarnings(reading)}${data?.work.map(renderCard)}`;
}

function verdict(work, age) {
  const { details, remedy, job, spread, retire } = work;
  const firstStep = job ? "unschedule it" : "stop its replicas";
  return html`
    <div class="work-verdict">
      <p class="verdict">${stateBadge(work)} ${plainText(details)}</p>
      ${remedy ? html`<p><b>What to do:</b> ${remedyText(work)}</p>` : nothing}
      ${job ? html`${runsTable(job, age)}<p>${describeDeadline(job, age)}</p>` : nothing}
      ${spread ? [unownedShards(work), replicasTable(spread, age)] : nothing}
      ${retire ? html`<p class="retire">To retire it, ${firstStep}, then use: <code>${retire}</code></p>` : nothing}
    </div>
  `;
}
