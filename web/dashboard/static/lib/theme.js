// The colour theme follows the system unless the user has chosen the other one.

const STORAGE_KEY = "lessor-theme";
const root = document.documentElement;

export function restoreTheme() {
  root.dataset.theme = getStorage()?.getItem(STORAGE_KEY) ?? "";
}

export function toggleTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  root.dataset.theme = root.dataset.theme === opposite ? "" : opposite;
  getStorage()?.setItem(STORAGE_KEY, root.dataset.theme);
}

function getStorage() {
  try {
    return localStorage;
  } catch {
    return null; // the user has blocked site data
  }
}
