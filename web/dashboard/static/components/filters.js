// Filter controls. Each edits the URL parameter `name`, and is returned as { name, control }.
import { poll } from "../lib/poll.js";
import { getParam, navigate, replaceParams, urlWith } from "../lib/router.js";
import { html, repeat } from "../lib/view.js";

const MAX_NAMESPACES = 500;
const NAMESPACES_INTERVAL_MS = 15_000;

export function textFilter(name, label) {
  const onInput = (event) => replaceParams({ [name]: event.target.value, cursor: null });
  const control = html`
    <input type="search" name=${name} placeholder=${label} aria-label=${label}
      .value=${getParam(name)} @input=${onInput}>
  `;
  return { name, control };
}

/** `options` are [value, text] pairs. `allText` describes the choice that does not filter. */
export function selectFilter(name, label, allText, options) {
  const current = getParam(name);
  const choices = new Map([["", allText], ...options]);
  if (!choices.has(current)) choices.set(current, current);
  const onChange = (event) => navigate(urlWith({ [name]: event.target.value, cursor: null }), { inPlace: true });
  const renderOption = ([value, text]) => html`<option value=${value} .selected=${value === current}>${text}</option>`;
  const control = html`
    <select name=${name} aria-label=${label} @change=${onChange}>
      ${repeat(choices, ([value]) => value, renderOption)}
    </select>
  `;
  return { name, control };
}

export function namespaceFilter() {
  const { data } = poll(`namespaces?limit=${MAX_NAMESPACES}`, { intervalMs: NAMESPACES_INTERVAL_MS });
  const options = (data?.namespaces ?? []).map(({ name }) => [name, name]);
  return selectFilter("namespace", "Namespace", "All namespaces", options);
}
