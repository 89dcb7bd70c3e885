// Modal forms. They live outside the page's template, so live updates never touch them.
import { html, render } from "../lib/view.js";

export const cancelButton = html`
  <button type="button" @click=${(event) => event.target.closest("dialog").close()}>Cancel</button>
`;

/** Show a form. `submit` receives its fields; the dialog closes if it succeeds, and shows the error if it throws. */
export function showDialog({ id, title, content, buttons, submit }) {
  const dialog = Object.assign(document.createElement("dialog"), { id, onclose: () => dialog.remove() });
  dialog.setAttribute("aria-labelledby", `${id}-title`);
  let isSubmitting = false;
  const onSubmit = async (event) => {
    event.preventDefault();
    if (isSubmitting) return;
    isSubmitting = true;
    try {
      await submit(Object.fromEntries(new FormData(event.target)));
      dialog.close();
    } catch (error) {
      dialog.querySelector(".error").textContent = error.message;
    }
    isSubmitting = false;
  };
  const form = html`
    <form @submit=${onSubmit}>
      <h2 id="${id}-title">${title}</h2>
      ${content}
      <p class="error" role="alert"></p>
      <footer>${buttons}</footer>
    </form>
  `;
  render(form, dialog);
  document.body.append(dialog);
  dialog.showModal();
}
