import { request } from "../lib/api.js";
import { html } from "../lib/view.js";
import { showDialog } from "./dialog.js";

/** Prompt for the access token, and reload the page once it is accepted. */
export function showLoginDialog() {
  if (document.getElementById("login")) return;
  showDialog({
    id: "login",
    title: "Log in",
    content: html`
      <p>Ask the administrator of this server for the access token.</p>
      <label>Access token <input name="token" type="password" autocomplete="current-password" required></label>
    `,
    buttons: html`<button class="primary">Log in</button>`,
    async submit({ token }) {
      await request("login", { body: { token } });
      location.reload();
    },
  });
}
