// Small renderings of values that appear on several pages.
import { escapeInvisible, formatMode, formatNumber, formatPath } from "../lib/format.js";
import { lockUrl, pageUrl } from "../lib/urls.js";
import { html, nothing } from "../lib/view.js";

const MAX_DATA_PREVIEW = 28;

/** Link to a name's page. `params` are added to the URL. */
export function lockLink(lock, params = {}) {
  return html`<a href=${lockUrl(lock, params)}>${namespacePrefix(lock)}${formatPath(lock.path)}</a>`;
}

export function namespacePrefix({ namespace }) {
  if (!namespace || namespace === "default") return nothing;
  return html`<span class="muted">${escapeInvisible(namespace)}: </span>`;
}

/** Link to a name's page, and say whether it is a path or a plain name, since the two can look alike. */
export function describedLockLink(lock) {
  return html`the ${lock.path.length === 1 ? "plain name" : "path"} ${lockLink(lock)}`;
}

export function join(parts, separator) {
  return parts.map((part, index) => html`${index ? separator : ""}${part}`);
}

/** Render text that may contain names, whose spaces must not collapse. */
export function plainText(text) {
  return html`<span class="verbatim">${text}</span>`;
}

/** Render a message in which commands and options are quoted with backticks. Others may be in a name. */
export function message(text) {
  const parts = text.split(/(?<![^\s(])`(lessor [^`]+|[\w ./=<>-]+)`(?!\w)/);
  return parts.map((part, index) => (index % 2 ? html`<code>${part}</code>` : plainText(part)));
}

/** Render a name that is not a link. */
export function nameText(text) {
  return html`<bdi>${escapeInvisible(text)}</bdi>`;
}

/** Render a holder, linked to its session if it has one. */
export function holderLink({ holder, session }) {
  return session
    ? html`<a class="quiet" href=${pageUrl("session", { id: session })}>${escapeInvisible(holder)}</a>`
    : nameText(holder);
}

export function modeBadge(claim) {
  const meaning = { write: "exclusive", read: "shared" }[claim.mode];
  return html`<span class="badge mode ${claim.mode}">${formatMode(claim)}${meaning ? ` · ${meaning}` : ""}</span>`;
}

/** Render a level of `doctor`: good, warning or fault. Each has its own symbol as well as its own colour. */
export function levelBadge(level, text = level) {
  return html`<span class="badge level ${level}">${text}</span>`;
}

/** Render a payload as text, or as base64 if it is binary. A long payload expands on request. */
export function payload({ data, data_base64 }) {
  const text = data ?? (data_base64 && `base64: ${data_base64}`);
  if (!text) return nothing;
  if (text.length <= MAX_DATA_PREVIEW) return html`<code>${text}</code>`;
  const preview = text.slice(0, MAX_DATA_PREVIEW);
  return html`<details class="payload"><summary><code>${preview}…</code></summary><code>${text}</code></details>`;
}

/** Render a bar that is filled to `fraction`. Screen readers skip it, so give the numbers beside it. */
export function gauge(fraction) {
  const percent = Math.min(100, 100 * fraction);
  return html`<span class="gauge" aria-hidden="true"><span .style=${`width: ${percent}%`}></span></span>`;
}

export function fillLevel({ units, limit }) {
  return html`
    <span class="fill">
      ${gauge(units / limit)}
      <span>${formatNumber(units)} of ${formatNumber(limit)}${units >= limit ? html` <b>full</b>` : nothing}</span>
    </span>
  `;
}
