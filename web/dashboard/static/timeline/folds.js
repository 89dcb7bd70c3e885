// Folds the lanes of uneventful siblings into one. With one name per entity, each would show a single tick.
import { pathsOverlap } from "../lib/paths.js";
import { getAllParams, urlWith } from "../lib/router.js";
import { lockKey } from "../lib/urls.js";

/** The nodes return at least this many of a crowd of siblings before they prefer other names. */
const MIN_MEMBERS = 3;

/** An interval that the API omitted could be a wait, and a name with that many deserves its own lane anyway. */
function isUneventful({ lock, items }) {
  return lock && !lock.omitted && lock.intervals.every(({ kind }) => kind === "hold") && !items.some((i) => i.isMarker);
}

/**
 * Return the rows to draw: lanes, and folds of { key, lock, members, isOpen } above the other lanes of their paths.
 * An open fold is followed by its members. Only paths with more than `scopeDepth` segments become folds.
 */
export function foldSiblings(lanes, scopeDepth) {
  const folds = new Map();
  const candidates = lanes.filter(isUneventful);
  // The closest common ancestor wins, so /orders/1/items and /orders/2/items end up in /orders.
  for (let depth = Math.max(...candidates.map(({ lock }) => lock.path.length)) - 1; depth > scopeDepth; depth--) {
    const getAncestor = ({ lock }) => ({ namespace: lock.namespace, path: lock.path.slice(0, depth) });
    const below = candidates.filter((lane) => lane.lock.path.length > depth && !folds.has(lane));
    for (const [key, members] of Map.groupBy(below, (lane) => lockKey(getAncestor(lane)))) {
      if (members.length < MIN_MEMBERS) continue;
      const isOpen = getAllParams("expand").includes(key);
      const fold = { key: `fold ${key}`, lock: getAncestor(members[0]), members, isOpen };
      for (const member of members) folds.set(member, fold);
    }
  }
  // The members keep changing, so a fold that took the place of one would jump around among its eventful siblings.
  const starts = Map.groupBy(new Set(folds.values()), (fold) => lanes.find((lane) => isBelow(lane.lock, fold.lock)));
  return lanes.flatMap((lane) => [...(starts.get(lane) ?? []).flatMap(toRows), ...(folds.has(lane) ? [] : [lane])]);
}

function isBelow({ namespace, path }, ancestor) {
  return namespace === ancestor.namespace && path.length > ancestor.path.length && pathsOverlap(path, ancestor.path);
}

function toRows(fold) {
  return [fold, ...(fold.isOpen ? fold.members.map((member) => ({ ...member, isNested: true })) : [])];
}

/** Return the URL that expands or collapses a fold. */
export function toggleUrl({ lock, isOpen }) {
  const others = getAllParams("expand").filter((key) => key !== lockKey(lock));
  return urlWith({ expand: isOpen ? others : [...others, lockKey(lock)] });
}
