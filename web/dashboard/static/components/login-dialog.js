import { request } from "../lib/api.js";
import { html } from "../lib/view.js";
import { showDialog } from "./dialog.js";
import { forgetLogout } from "./logout.js";

async function logIn(token) {
  await request("login", { body: { token } });
  forgetLogout();
}

/** Use the login code in the link that `lessor web` printed, and remove it from the URL. Return whether it worked. */
export async function logInFromLink() {
  const code = new URLSearchParams(location.hash.slice(1)).get("login");
  if (!code) return false;
  history.replaceState(null, "", location.pathname + location.search);
  try {
    await logIn(code);
    return true;
  } catch {
    return false; // the browser is either logged in already, or will be prompted after its next request
  }
}

/** Prompt for the access token until the server accepts this browser, which may be through a login in another tab. */
export function updateLoginDialog(isAccepted) {
  const dialog = document.getElementById("login");
  if (isAccepted) dialog?.close();
  if (isAccepted || dialog) return;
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
      await logIn(token);
      location.reload();
    },
  });
}
