// Only the server can delete the login cookie, so a logout is remembered, and repeated until the server has done so.
import { storage } from "../lib/storage.js";
import { html, redraw } from "../lib/view.js";

const STORAGE_KEY = `lessor-logout ${new URL(".", location).pathname}`;
const RETRY_MS = 2000;
const TIMEOUT_MS = 5000;

let isPending = false;
let hasFailed = false;

/** Return the page to show instead of any data while a logout is pending, or else null. */
export function logoutPage() {
  const content = html`
    <p id="logging-out" role="alert">
      <b>Not logged out yet: cannot reach lessor web.</b> The dashboard keeps trying, now and when it is next opened.
      To be sure before you leave this computer, delete the cookies of this site.
    </p>
  `;
  return isPending ? { title: "Logging out", content: hasFailed ? content : html`<p>Logging out…</p>` } : null;
}

export function resumeLogout() {
  if (storage?.getItem(STORAGE_KEY)) logOut();
}

export function forgetLogout() {
  storage?.removeItem(STORAGE_KEY);
}

export async function logOut() {
  if (isPending) return;
  isPending = true;
  storage?.setItem(STORAGE_KEY, "1");
  redraw();
  const post = () => fetch("logout", { method: "POST", redirect: "manual", signal: AbortSignal.timeout(TIMEOUT_MS) });
  while ((await post().catch(() => null))?.type !== "opaqueredirect") {
    hasFailed = true;
    redraw();
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
  forgetLogout();
  location.assign("./");
}
