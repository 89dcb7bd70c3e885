// Lets the user search for a name in any form in which it is printed: /users/42, 'users/42' or staging: report.
import { unescapeInvisible } from "./format.js";
import { splitPath } from "./paths.js";
import { poll } from "./poll.js";
import { getParam } from "./router.js";
import { buildQuery } from "./urls.js";

const MAX_NAMESPACES = 500;
const NAMESPACES_INTERVAL_MS = 15_000;

export function pollNamespaces() {
  return poll(`namespaces?limit=${MAX_NAMESPACES}`, { intervalMs: NAMESPACES_INTERVAL_MS, isOptional: true });
}

/**
 * Return what the page's search text can mean: the `whole` of it is a name, or, if `split` is not null, it is a
 * `namespace` that exists, followed by a `name`.
 */
export function parseSearch() {
  const text = getParam("search").trim();
  const unquote = (name) => unescapeInvisible(name.replace(/^(['"])(.+)\1$/s, "$2"));
  const [, namespace, name] = text.match(/^([^'"]+?): +(.*)$/s) ?? [];
  const isAllowed = namespace && ["", namespace].includes(getParam("namespace"));
  const exists = pollNamespaces().data?.namespaces.some((row) => row.name === namespace);
  return { whole: unquote(text), split: isAllowed && exists ? { namespace, name: unquote(name) } : null };
}

/**
 * Return the API parameters for the page's search. A name may contain a colon, so the text before one selects a
 * namespace only if there is such a namespace, and `hasMatch` is false for the whole text.
 */
export function nameSearchQuery(hasMatch) {
  const { whole, split } = parseSearch();
  const isQuoted = getParam("search").trim().endsWith("'");
  // The API matches a path without its leading slash and its escapes.
  const hasEscapes = (name) => !isQuoted && /^\/.*\\[\\/]/s.test(name);
  const toSearch = (name) => (hasEscapes(name) ? splitPath(name).join("/") : name.replace(/^\/(?=.)/, ""));
  return split && !hasMatch(toSearch(whole))
    ? { namespace: split.namespace, search: toSearch(split.name) }
    : { search: toSearch(whole) };
}

/** Return the `hasMatch` of one of the API's lists. It is true until the API has said otherwise. */
export function hasMatchIn(kind) {
  return (search) => {
    const query = buildQuery({ namespace: getParam("namespace"), search, limit: 1 });
    return poll(`${kind}?${query}`, { key: `match ${kind}`, isOptional: true }).data?.total !== 0;
  };
}
