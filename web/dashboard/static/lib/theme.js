// The colour theme follows the system unless the user has chosen the other one.
import { storage } from "./storage.js";

const STORAGE_KEY = "lessor-theme";
const root = document.documentElement;

export function restoreTheme() {
  root.dataset.theme = storage?.getItem(STORAGE_KEY) ?? "";
}

export function toggleTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  root.dataset.theme = root.dataset.theme === opposite ? "" : opposite;
  storage?.setItem(STORAGE_KEY, root.dataset.theme);
}
