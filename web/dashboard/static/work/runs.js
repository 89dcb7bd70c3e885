// The runs of a job. Their times are as of the reading, so each function also takes its `age`.
import { facts } from "../components/panel.js";
import { table } from "../components/table.js";
import { nameText } from "../components/values.js";
import { formatDuration } from "../lib/format.js";
import { html, nothing } from "../lib/view.js";

const formatAgo = (seconds) => `${formatDuration(Math.round(seconds))} ago`;

/** Say when the last success and the last failure ended. A run that was killed has only a start. */
export function lastResults({ last_success, last_failure }, age) {
  const describe = (run) =>
    run ? html`${formatAgo(run.started_ago - (run.took ?? 0) + age)}<small>${nameText(run.holder)}</small>` : "none";
  return facts([
    ["Last success", describe(last_success)],
    ["Last failure", describe(last_failure)],
  ]);
}

export function runsTable({ running, last_success, last_failure }, age) {
  const runs = { Running: running, "Last success": last_success, "Last failure": last_failure };
  const rows = Object.entries(runs).flatMap(([title, run]) => (run ? [{ title, ...run }] : []));
  const columns = [
    { title: "Run", cell: (run) => run.title },
    { title: "Holder", cell: (run) => nameText(run.holder) },
    { title: "Started", type: "number", cell: (run) => formatAgo(run.started_ago + age) },
    { title: "Took", type: "number", cell: (run) => (run.took === null ? nothing : formatDuration(run.took)) },
    { title: "Error", cell: (run) => (run.error ? nameText(run.error) : nothing) },
  ];
  return table({ columns, rows, key: (run) => run.title, empty: "No runs are recorded." });
}

export function describeDeadline({ overdue_in, overdue_after }, age) {
  const allowance = `It may go ${formatDuration(overdue_after)} without a success.`;
  if (overdue_in < 0) return `Overdue for ${formatDuration(age - overdue_in)}. ${allowance}`;
  // Only the next reading can tell whether a run has succeeded in the meantime.
  if (overdue_in <= age) return `Overdue by now, unless it has succeeded since the reading. ${allowance}`;
  return `Overdue in ${formatDuration(overdue_in - age)}. ${allowance}`;
}
