// Modal forms. They live outside the page's template, so live updates never touch them.
import { html, nothing, render } from "../lib/view.js";
import { message, plainText } from "./values.js";

/**
 * Show a form with the button `action`. `submit` receives its fields; the dialog closes if it succeeds, and shows the
 * error if it throws. A request cannot be taken back, so Cancel is offered only while nothing may have been changed.
 * `isRequired` is true for a form that has no Cancel at all.
 */
export function showDialog({ id, title, content, action, isRequired = false, submit }) {
  const dialog = Object.assign(document.createElement("dialog"), { id });
  dialog.setAttribute("aria-labelledby", `${id}-title`);
  const state = { isPending: false, isInDoubt: false, error: "" };
  const close = () => dialog.close();
  const onSubmit = async (event) => {
    event.preventDefault();
    if (state.isPending) return;
    const [fields, focused] = [Object.fromEntries(new FormData(event.target)), document.activeElement];
    update({ isPending: true, error: "" });
    try {
      await submit(fields);
      update({ isPending: false });
      close();
    } catch (error) {
      update({ isPending: false, isInDoubt: state.isInDoubt || Boolean(error.isIndefinite), error: error.message });
      focused.focus();
    }
  };
  const update = (changes) => {
    const { isPending, isInDoubt, error } = Object.assign(state, changes);
    const dismiss = html`<button type="button" @click=${close}>${isInDoubt ? "Close" : "Cancel"}</button>`;
    const doubt = isInDoubt && !isRequired ? "The request may have taken effect, or still may." : nothing;
    const form = html`
      <form @submit=${onSubmit}>
        <h2 id="${id}-title">${plainText(title)}</h2>
        <fieldset ?disabled=${isPending}>${content}</fieldset>
        <p class="error" role="alert">${error ? message(error) : nothing}</p>
        <p class="progress" role="status">${isPending ? "Sent. Waiting for the response…" : doubt}</p>
        <footer>
          ${isPending || isRequired ? nothing : dismiss}
          <button class=${action.style} ?disabled=${isPending}>${action.text}</button>
        </footer>
      </form>
    `;
    render(form, dialog);
  };
  dialog.oncancel = (event) => void (state.isPending && event.preventDefault());
  // Browsers let a second Escape through, whatever the page says.
  dialog.onclose = () => (state.isPending ? dialog.showModal() : dialog.remove());
  // Otherwise Back would leave the form on top of another page.
  addEventListener("popstate", () => void (isRequired || close()), { once: true });
  update({});
  document.body.append(dialog);
  dialog.showModal();
}
