// Paths are arrays of segments. A plain name is a path with one segment.

/** Return the paths that text could mean: users/42 is a path with two segments, or a plain name with a slash. */
export function possiblePaths(text) {
  const segments = splitPath(text);
  return segments.length && text.includes("/") ? [segments, [text]] : [[text]];
}

/** Split a path as `formatPath` prints it, where a backslash protects a slash or another backslash. */
export function splitPath(text) {
  return (text.match(/(?:\\[\\/]|[^/])+/g) ?? []).map((segment) => segment.replace(/\\([\\/])/g, "$1"));
}

/** Return whether one path equals or contains the other. */
export function pathsOverlap(a, b) {
  return a.every((segment, i) => i >= b.length || segment === b[i]);
}

export function pathsEqual(a, b) {
  return a.length === b.length && pathsOverlap(a, b);
}
