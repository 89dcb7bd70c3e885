// Filter controls. Each edits the URL parameter `name`, and is returned as { name, control }.
// A filter that does not pass its value to the API unchanged also has a `query` of API parameters.
import { escapeInvisible, unescapeInvisible } from "../lib/format.js";
import { getParam, navigate, replaceParams, urlWith } from "../lib/router.js";
import { hasMatchIn, nameSearchQuery, pollNamespaces } from "../lib/search.js";
import { html, repeat } from "../lib/view.js";

export function textFilter(name, label) {
  const onInput = (event) => replaceParams({ [name]: event.target.value, cursor: null });
  const control = html`
    <input type="search" name=${name} placeholder=${label} aria-label=${label}
      .value=${getParam(name)} @input=${onInput}>
  `;
  return { name, control, query: { [name]: unescapeInvisible(getParam(name)) } };
}

/** `kind` is the API's list that is searched. */
export function nameFilter(kind, label) {
  return { ...textFilter("search", label), query: nameSearchQuery(hasMatchIn(kind)) };
}

/** `options` are [value, text] pairs. `allText` describes the choice that does not filter. */
export function selectFilter(name, label, allText, options) {
  const current = getParam(name);
  const choices = new Map([["", allText], ...options]);
  if (!choices.has(current)) choices.set(current, escapeInvisible(current));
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
  const options = (pollNamespaces().data?.namespaces ?? []).map(({ name }) => [name, escapeInvisible(name)]);
  return selectFilter("namespace", "Namespace", "All namespaces", options);
}
