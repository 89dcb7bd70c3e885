// Builds query strings and links. All of them are relative, so that they work under any path prefix.

/** Encode parameters. An array repeats its parameter, and null, undefined or "" omits it. */
export function buildQuery(params) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (Array.isArray(value)) value.forEach((item) => query.append(name, item));
    else if ((value ?? "") !== "") query.set(name, value);
  }
  return query.toString();
}

export function pageUrl(page, params = {}) {
  const query = buildQuery(params);
  return (page || "./") + (query && `?${query}`);
}

export function lockUrl({ namespace, path }, params = {}) {
  return pageUrl("lock", { namespace, path, ...params });
}

/** Return a string that uniquely identifies a name. It is also the query that selects the name in the API. */
export function lockKey({ namespace, path }) {
  return buildQuery({ namespace, path });
}
