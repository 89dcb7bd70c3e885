// The browser's local storage, or null if the user has blocked site data.

export const storage = (() => {
  try {
    return localStorage;
  } catch {
    return null;
  }
})();
