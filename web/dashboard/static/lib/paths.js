// Paths are arrays of segments. A plain name is a path with one segment.

/** Parse text in the form that `formatPath` produces. */
export function parsePath(text) {
  return text.startsWith("/") ? text.split("/").filter(Boolean) : [text];
}

/** Return whether one path equals or contains the other. */
export function pathsOverlap(a, b) {
  return a.every((segment, i) => i >= b.length || segment === b[i]);
}

export function pathsEqual(a, b) {
  return a.length === b.length && pathsOverlap(a, b);
}
