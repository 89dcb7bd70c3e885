// The page of one name: its work, availability, holders, waiters and history. Leases can be broken only here.
import { blockerChain } from "../components/blockers.js";
import { breakAdvice, showBreakDialog } from "../components/break-dialog.js";
import { activityCharts } from "../components/charts.js";
import { eventsCard } from "../components/events-table.js";
import { claimKey, DATA, describePool, EXPIRY, HELD_FOR, HOLDER, TOKEN } from "../components/lease-columns.js";
import { describeQuota, describeRateLimit, markVerdict } from "../components/marks.js";
import { card, emptyState, whenLoaded } from "../components/panel.js";
import { table } from "../components/table.js";
import { unheldVerdict } from "../components/unheld.js";
import { fillLevel, lockLink, modeBadge, nameText, plainText } from "../components/values.js";
import { followEvents } from "../lib/events.js";
import {
  escapeInvisible,
  formatCount,
  formatDuration,
  formatMode,
  formatNumber,
  formatPath,
  formatTime,
} from "../lib/format.js";
import { pathsEqual, pathsOverlap } from "../lib/paths.js";
import { poll, refreshAll } from "../lib/poll.js";
import { getAllParams, getParam, urlWith } from "../lib/router.js";
import { lockKey, pageUrl } from "../lib/urls.js";
import { html, nothing, redraw, retain } from "../lib/view.js";
import { timelineCard } from "../timeline/timeline.js";
import { mayHaveOmissions, pollWork } from "../work/reading.js";
import { shardPath } from "../work/shards.js";
import { workVerdicts } from "../work/verdict.js";

const MAX_ROWS = 100;

export function lockPage() {
  const asked = { namespace: getParam("namespace"), path: getAllParams("path") };
  const details = poll(`name?${lockKey(asked)}&limit=${MAX_ROWS + 1}&breakable`); // one of them may be a mark
  const lock = { ...asked, namespace: asked.namespace || details.data?.namespace || "" }; // the server has a default
  // A change of scope reloads the history and drops its selection. With a path, the server fills in the namespace.
  const scope = asked.path.length ? asked : lock;
  const reading = lock.namespace ? pollWork(lock, { isOptional: true }) : null; // "" would mean every namespace
  const isWork = reading?.data?.work.length > 0;
  const spread = reading?.data?.work.find((work) => work.spread && pathsEqual(work.path, lock.path));
  const log = followEvents(spread ? `${lockKey({ ...lock, path: shardPath(spread, []) })}&below` : lockKey(scope));
  const evidence = { isUsed: isWork || log.events.length > 0, mayBeWork: !reading || mayHaveOmissions(reading) };
  const notice = retain(`notice ${lockKey(lock)}`, () => ({ text: "" }));
  const { holders, waiters } = groupClaims(details.data, lock);
  const explained = Math.round(Number(getParam("why"))) || waiters.rows[0]?.claim;
  const explanation = explained
    ? html`<div class="scrolls">${blockerChain(explained, { lock })}</div>`
    : whenLoaded(details, () => emptyState("Nobody is waiting."));
  const onBroken = async ({ holder, token }) => {
    refreshAll();
    await details.refresh(); // the dialog stays open until the old holder is gone from the page
    notice.text = `The lease of ${escapeInvisible(holder)} (token ${token}) was broken at ${formatTime(Date.now())}.`;
    redraw();
  };
  const onBreak = (lease) =>
    showBreakDialog(lease, { otherHolders: holders.total - 1, waiters: waiters.total, onBroken });
  const content = html`
    <header class="page-header">
      <h1 id="name">${formatPath(lock.path)}</h1>
      <p>
        in namespace <a href=${pageUrl("leases", { namespace: lock.namespace })}>${nameText(lock.namespace)}</a>
      </p>
    </header>
    ${reading ? workVerdicts(reading) : nothing}
    <div class="columns">
      ${card(
        "availability",
        "Availability",
        whenLoaded(details, (data) => availability(data, holders, waiters, lock, evidence)),
      )}
      ${card("why", "Why is it waiting?", explanation)}
    </div>
    ${timelineCard(scope)}
    ${card(
      "holders",
      "Holders",
      html`
        <p id="notice" role="status">${notice.text ? plainText(notice.text) : nothing}</p>
        ${whenLoaded(details, (data) => holdersTable(data, holders, lock, onBreak))}
      `,
    )}
    ${card(
      "waiters",
      "Waiters, in queue order",
      whenLoaded(details, () => waitersTable(waiters, lock, explained)),
    )}
    <div class="summary">${activityCharts(scope)}</div>
    ${eventsCard(log, Boolean(spread))}
  `;
  return { title: formatPath(lock.path), section: isWork ? "work" : "leases", content };
}

/** Return the holders and the waiters, each as the `rows` that were fetched and their `total` number. */
function groupClaims(details, lock) {
  const { leases = [], throttled = [], standbys, mark, held = 0, waiting = 0 } = details ?? {};
  const group = (claims, total, isOmitted, others) => {
    const rows = claims.filter((lease) => !isOmitted(lease));
    return { rows: [...rows, ...others], total: total - claims.length + rows.length + others.length };
  };
  const isMark = (lease) => lease.token === mark?.token; // the API also lists it as a lease
  // Replicas that stand by to plan a spread are listed only on the page of the lock for which they queue.
  const isStandby = (lease) => standbys.includes(lease.claim) && !pathsEqual(lease.path, lock.path);
  const granted = leases.filter((lease) => !lease.waiting);
  const queued = leases.filter((lease) => lease.waiting);
  return { holders: group(granted, held, isMark, []), waiters: group(queued, waiting, isStandby, throttled) };
}

/** Return the part of a lease that concerns this name. It may be on a path above or below it. */
function findResource(lease, lock) {
  const find = (matches) => lease.resources.find(({ path }) => matches(path, lock.path));
  const { path, mode, count } = find(pathsEqual) ?? find(pathsOverlap) ?? lease.resources[0];
  return { namespace: lease.namespace, path, mode, units: count, isElsewhere: !pathsEqual(path, lock.path) };
}

function availability(details, holders, waiters, lock, { isUsed, mayBeWork }) {
  const { closed_for, lapsed, pins, semaphore, register_version, mark, rate_limit, quotas, standbys } = details;
  const notes = [
    rate_limit && describeRateLimit(rate_limit),
    ...quotas.map(describeQuota),
    waiters.total > details.throttled.length && `${formatCount(waiters.total, "waiter")} in the queue.`,
    standbys.length > 0 && `${formatCount(standbys.length, "replica")} standing by to plan a spread, which is normal.`,
    pins.length > 0 && `Pinned by ${pins.map(escapeInvisible).join(", ")}, so its leases do not expire.`,
    closed_for > 0 &&
      `Unavailable for another ${formatDuration(closed_for)} because of a lock delay or a restore.`,
    lapsed &&
      `${escapeInvisible(lapsed.holder)} lost the lease ${formatDuration(lapsed.ended_ago)} ago: ${lapsed.why}.`,
  ];
  const isFree = !holders.total && !waiters.total && !closed_for && !mark;
  const isKnown = [isUsed, lapsed, pins.length, semaphore, register_version, rate_limit, quotas.length].some(Boolean);
  const held = holders.total ? describeHolders(holders, lock) : "The lock is not held.";
  const verdict = isFree ? unheldVerdict(lock, isKnown, mayBeWork) : html`<p class="verdict">${plainText(held)}</p>`;
  return html`
    ${mark ? markVerdict(mark, mayBreak(details, mark)) : verdict}
    ${mark && !mayBreak(details, mark) ? breakAdvice(details, [mark], "clear this mark") : nothing}
    ${semaphore ? html`<p>Units in use: ${fillLevel(semaphore)}</p>` : nothing}
    ${notes.filter(Boolean).map((note) => html`<p>${plainText(note)}</p>`)}
  `;
}

/** Several holders are never a double grant, so say what allows them to coexist. */
function describeHolders({ rows, total }, lock) {
  const resources = rows.map((lease) => findResource(lease, lock));
  if (total === 1 && rows.length) {
    const [{ holder, held_for: age }, resource] = [rows[0], resources[0]];
    const place = resource.isElsewhere ? ` on ${formatPath(resource.path)}` : "";
    return `Held by ${escapeInvisible(holder)} (${formatMode(resource)}${place}) for ${formatDuration(age)}.`;
  }
  const count = formatNumber(total);
  // Leases on the name itself limit the modes of those that were not fetched. Leases on other paths do not.
  const isTelling = total === rows.length || resources.some(({ isElsewhere }) => !isElsewhere);
  const allAre = (wanted) => isTelling && resources.every(({ mode }) => mode === wanted);
  if (allAre("read")) return `Shared by ${count} readers.`;
  if (allAre("count")) return `${count} holders share the units of this semaphore.`;
  return `${count} leases are held on different paths or in compatible modes.`;
}

function modeColumn(lock) {
  const cell = (lease) => {
    const resource = findResource(lease, lock);
    return html`${modeBadge(resource)}${resource.isElsewhere ? html` on ${lockLink(resource)}` : nothing}`;
  };
  return { title: "Mode", cell };
}

function othersColumn(lock) {
  const cell = (lease) => {
    if (lease.any_of) return describePool(lease.any_of);
    const own = findResource(lease, lock).path;
    const others = lease.resources.filter(({ path }) => path !== own);
    return others.length
      ? others.map(({ path }) => html`<div>${lockLink({ namespace: lease.namespace, path })}</div>`)
      : nothing;
  };
  return { title: "Together with", cell };
}

function claimsTable(columns, { rows: leases, total }, lock, empty) {
  const hasOthers = leases.some((lease) => lease.resources.length > 1);
  const allColumns = [HOLDER, modeColumn(lock), ...(hasOthers ? [othersColumn(lock)] : []), ...columns];
  return html`
    ${table({ columns: allColumns, rows: leases.slice(0, MAX_ROWS), key: claimKey, empty })}
    ${total > MAX_ROWS ? truncationNote(total, lock) : nothing}
  `;
}

function truncationNote(total, { namespace, path }) {
  const href = pageUrl("leases", { namespace, search: path.join("/") });
  return html`<p class="total">The first ${MAX_ROWS} of ${formatNumber(total)}. <a href=${href}>See all</a></p>`;
}

/** The server lists every token if the cluster cannot say. */
function mayBreak({ breakable }, { token }) {
  return breakable.includes(token);
}

function holdersTable(details, holders, lock, onBreak) {
  const breakButton = (lease) => html`<button class="break" @click=${() => onBreak(lease)}>Break…</button>`;
  const cell = (lease) => (mayBreak(details, lease) ? breakButton(lease) : nothing);
  const actions = holders.rows.some((lease) => mayBreak(details, lease)) ? [{ title: "", type: "number", cell }] : [];
  const protectedRows = holders.rows.filter((lease) => !mayBreak(details, lease));
  const which = actions.length ? "the others" : protectedRows.length > 1 ? "these leases" : "this lease";
  return html`
    ${claimsTable([HELD_FOR, EXPIRY, TOKEN, DATA, ...actions], holders, lock, "No holders.")}
    ${protectedRows.length ? breakAdvice(details, protectedRows, `break ${which}`) : nothing}
  `;
}

function waitersTable(waiters, lock, explained) {
  const whyLink = ({ claim }) => html`
    <a href=${urlWith({ why: claim })} aria-current=${claim === explained ? "true" : nothing}>Why?</a>
  `;
  return claimsTable(
    [{ ...HELD_FOR, title: "Waiting for" }, DATA, { title: "", type: "number", cell: whyLink }],
    waiters,
    lock,
    "No waiters.",
  );
}
