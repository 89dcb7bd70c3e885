// The URL is the state of the view: its path selects the page, and its query holds filters, sorting and time range.
import { pageUrl } from "./urls.js";
import { redraw } from "./view.js";

/** Browsers limit how often a page may rewrite its URL, and dragging the timeline would exceed that limit. */
const REPLACE_DELAY_MS = 150;

let url = readUrl();
let replaceTimer = null;

export function startRouter() {
  addEventListener("popstate", () => {
    clearTimeout(replaceTimer);
    url = readUrl();
    redraw();
  });
  document.addEventListener("click", followLink);
}

export function currentPage() {
  return url.pathname.split("/").pop();
}

/** Return a query parameter of the current URL, or "" if it is absent. */
export function getParam(name) {
  return url.searchParams.get(name) ?? "";
}

export function getAllParams(name) {
  return url.searchParams.getAll(name);
}

/** Return the current URL with some parameters changed. An empty value removes its parameter. */
export function urlWith(changes) {
  const params = Object.fromEntries([...url.searchParams.keys()].map((name) => [name, getAllParams(name)]));
  return pageUrl(currentPage(), { ...params, ...changes });
}

/** Go to a URL. With `inPlace`, keep the scroll position and the focus. */
export function navigate(href, { inPlace = false } = {}) {
  flushUrl();
  url = new URL(href, url);
  if (url.href !== location.href) history.pushState(null, "", url);
  if (!inPlace) {
    scrollTo(0, 0);
    document.querySelector("main").focus({ preventScroll: true });
  }
  redraw();
}

/** Change parameters without adding an entry to the browser's history. */
export function replaceParams(changes) {
  url = new URL(urlWith(changes), url);
  clearTimeout(replaceTimer);
  replaceTimer = setTimeout(flushUrl, REPLACE_DELAY_MS);
  redraw();
}

/** The fragment is no part of the view, and may hold a login code that must not be written back. */
function readUrl() {
  return Object.assign(new URL(location.href), { hash: "" });
}

function flushUrl() {
  clearTimeout(replaceTimer);
  if (url.href !== location.href) history.replaceState(null, "", url);
}

function followLink(event) {
  const link = event.target.closest("a[href]");
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  navigate(link.href, { inPlace: link.hasAttribute("data-in-place") });
}
