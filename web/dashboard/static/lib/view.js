// The render loop. Views are functions that return lit-html templates, and every change redraws the whole page.
// lit-html touches only the nodes whose values changed, which preserves selections, scroll positions and typed text.
// It also inserts every value as text, so untrusted names are safe in templates.

export { repeat } from "../vendor/lit-html/directives/repeat.js";
export { html, nothing, render, svg } from "../vendor/lit-html/lit-html.js";

const retained = new Map();
const usedKeys = new Set();
let draw = null;
let isScheduled = false;

export function startRendering(drawPage) {
  draw = drawPage;
  redraw();
}

/** Schedule a redraw for the next frame. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    const focused = document.activeElement;
    usedKeys.clear();
    draw();
    disposeUnused();
    // Reordering a list moves its elements, and a moved element loses the focus.
    if (document.activeElement === document.body) focused?.focus({ preventScroll: true });
  });
}

/**
 * Return the object stored under `key`, creating it if necessary.
 * It lives until a redraw no longer asks for it, at which point its `dispose` method, if any, is called.
 */
export function retain(key, create) {
  usedKeys.add(key);
  if (!retained.has(key)) retained.set(key, create());
  return retained.get(key);
}

function disposeUnused() {
  for (const [key, value] of retained) {
    if (usedKeys.has(key)) continue;
    retained.delete(key);
    value.dispose?.();
  }
}
