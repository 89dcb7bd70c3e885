// Requests to the HTTP API.

const TIMEOUT_MS = 30_000;

/**
 * Accept the server's cached responses, which spares the nodes, but never let the browser reuse its own.
 * A read must not wait out an outage, because it would take up one of the browser's six connections meanwhile.
 */
const GET_OPTIONS = { headers: { "Cache-Control": "max-stale", "Lessor-Fail-Fast": "1" }, cache: "no-store" };

const MAY_NOT_SEE = "the key of lessor web may not see it";

let handleAccess = () => {};
let refusedAt = 0;

export class ApiError extends Error {
  /** `status` is the HTTP status, or 0 if there was no response. `isIndefinite` means that it may yet take effect. */
  constructor(message, status, isIndefinite, code = null) {
    super(message);
    this.status = status;
    this.code = code;
    this.isIndefinite = isIndefinite;
  }
}

/** `callback` is told whether the server accepts this browser. */
export function onAccess(callback) {
  handleAccess = callback;
}

/** Return the parsed response, or throw an ApiError. Uses POST if there is a body. */
export async function request(url, options) {
  return (await requestWithAge(url, options)).data;
}

/** Like `request`, but return the `data` along with the `ageMs` that it had reached in the server's cache. */
export async function requestWithAge(url, { body, signal, priority = body ? "high" : "low" } = {}) {
  const options = body ? { method: "POST", body: JSON.stringify(body) } : GET_OPTIONS;
  const signals = [AbortSignal.timeout(TIMEOUT_MS), signal].filter(Boolean);
  const sentAt = performance.now();
  let response;
  try {
    response = await fetch(url, { ...options, priority, signal: AbortSignal.any(signals) });
  } catch {
    throw new ApiError("cannot reach lessor web", 0, true);
  }
  if (response.status === 401) refusedAt = performance.now();
  // A response to an earlier request says nothing about the present.
  if (response.status === 401 || (response.ok && !body && sentAt > refusedAt)) handleAccess(response.ok);
  if (response.headers.has("Lessor-Refused")) throw new ApiError(MAY_NOT_SEE, 403, false, "not_allowed");
  const result = await response.json().catch(() => null); // a proxy's error page is not JSON
  if (response.ok && result) return { data: result, ageMs: 1000 * Number(response.headers.get("Age")) };
  const message = result?.error ?? `unexpected response with status ${response.status}`;
  throw new ApiError(message, response.status, result?.indefinite ?? true, result?.code);
}
