// Cards, and the loading, empty and error states of their content.
import { formatTime } from "../lib/format.js";
import { html, nothing } from "../lib/view.js";
import { message } from "./values.js";

export function card(id, title, content, aside = nothing) {
  return html`
    <section id=${id} class="card" aria-labelledby="${id}-title">
      <header><h2 id="${id}-title">${title}</h2><div>${aside}</div></header>
      ${content}
    </section>
  `;
}

export function emptyState(text) {
  return html`<p class="empty">${text}</p>`;
}

/** Render a poller's data with `view`. Data that could not be refreshed stays visible, but is marked as stale. */
export function whenLoaded({ data, error, isStale, isReused, updatedAt }, view) {
  if (error?.status === 403) return html`<p class="empty error">Not available to this key.</p>`; // a banner says why
  if (!data && !error) return emptyState("Loading…");
  if (!data) return html`<p class="empty error">Not available: ${message(error.message)}</p>`;
  const note = isStale
    ? html`<p class="stale-note" title=${error?.message ?? nothing}>Not updated since ${formatTime(updatedAt)}</p>`
    : nothing;
  return html`
    ${note}
    <div class=${isStale ? "stale" : nothing}>${view(data)}</div>
    ${isReused && !isStale ? html`<small class="as-of">as of ${formatTime(updatedAt)}</small>` : nothing}
  `;
}

/** Render [term, value] pairs, skipping those without a value. */
export function facts(pairs) {
  const present = pairs.filter(([, value]) => (value ?? "") !== "");
  const renderFact = ([term, value]) => html`<div><dt>${term}</dt><dd>${value}</dd></div>`;
  return html`<dl class="facts">${present.map(renderFact)}</dl>`;
}

export function listPage(title, description, list) {
  const content = html`
    <header class="page-header"><h1>${title}</h1><p>${description}</p></header>
    <section id="list" class="card" aria-label=${title}>${list}</section>
  `;
  return { title, content };
}
