import { request } from "../lib/api.js";
import { html } from "../lib/view.js";
import { showDialog } from "./dialog.js";

/** Use the login code in the link that `lessor web` printed, and remove it from the URL. Return whether it worked. */
export async function logInFromLink() {
  const code = new URLSearchParams(location.hash.slice(1)).get("login");
  if (!code) return false;
  history.replaceState(null, "", location.pathname + location.search);
  try {
    await request("login", { body: { token: code } });
    return true;
  } catch {
    return false; // the browser is either logged in already, or will be prompted after its next request
  }
}

/** Prompt for the access token, and reload the page once it is accepted. */
export function showLoginDialog() {
  if (document.getElementById("login")) return;
  showDialog({
    id: "login",
    title: "Log in",
    content: html`
      <p>Enter the access token that <code>lessor web</code> printed when it started, or ask its administrator.</p>
      <label>Access token <input name="token" type="password" autocomplete="current-password" required></label>
    `,
    action: { text: "Log in", style: "primary" },
    isRequired: true,
    async submit({ token }) {
      await request("login", { body: { token } });
      location.reload();
    },
  });
}
