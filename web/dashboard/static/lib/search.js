// Lets the user search for a name in any form in which it is printed: /users/42, 'users/42' or staging: report.
import { poll } from "./poll.js";
import { getParam } from "./router.js";

const MAX_NAMESPACES = 500;
const NAMESPACES_INTERVAL_MS = 15_000;

export function pollNamespaces() {
  return poll(`namespaces?limit=${MAX_NAMESPACES}`, { intervalMs: NAMESPACES_INTERVAL_MS, isOptional: true });
}

/** Split the page's search text into a `name` and the `namespace` before it, if there is one. */
export function parseSearch() {
  const [, namespace, name] = getParam("search").trim().match(/^(?:([^'"]+?): +)?(.*)$/s);
  return { namespace, name: name.replace(/^(['"])(.+)\1$/s, "$2") };
}

/** Return the API parameters for the page's search. The API matches paths without their leading slash. */
export function nameSearchQuery() {
  const { namespace, name } = parseSearch();
  const search = name.replace(/^\/(?=.)/, "");
  // If there is no such namespace, the prefix may be part of the name, so it must not narrow the search.
  const isNamespace = pollNamespaces().data?.namespaces.some((row) => row.name === namespace);
  return isNamespace ? { namespace, search } : { search };
}
