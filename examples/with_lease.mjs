// `withLease` acquires a lease from `lessor web`, renews it while your function `work` runs, and then releases it.
// `work` receives the token and an AbortSignal. The signal is aborted if the lease is lost or about to expire, and
// `work` must then stop. If the lease was lost, `withLease` throws even if `work` has returned.
// The TTL must be several seconds, because the last second is kept in hand. See docs/reference/web.md#keeping-a-lease.

const api = "http://127.0.0.1:9009/api/leases";
const accessToken = globalThis.process?.env.LESSOR_ACCESS_TOKEN; // in a browser, put the token here
const headers = accessToken ? { Authorization: `Bearer ${accessToken}` } : {};

export async function withLease(request, work) {
  const stop = new AbortController(), { signal } = stop;
  let timer, cause, due, deadline = 0;
  async function post(url, body) {
    const sent = performance.now();
    const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(body), signal });
    const reply = await response.json().catch(() => ({ error: response.statusText }));
    if (!reply.token) throw Object.assign(new Error(reply.error), reply);
    deadline = Math.max(deadline, sent + (reply.waited + reply.expires_in) * 1000 - 1000); // a second in hand
    due = (deadline + 2 * performance.now()) / 3;
    cause = undefined;
    clearTimeout(timer);
    const expire = () => stop.abort(new Error("the lease could not be renewed in time", { cause }));
    timer = setTimeout(expire, deadline - performance.now());
    return reply;
  }
  const { token, warnings } = await post(api, request);
  for (const warning of warnings) console.warn(warning);
  const renewals = setInterval(() => { // does not wait for a renewal that hangs
    if (performance.now() < due) return;
    post(`${api}/${token}/renew`, {}).catch((error) => error.code === "not_held" ? stop.abort(error) : cause = error);
  }, 500);
  const mayHaveExpired = () => performance.now() >= deadline + 1000;
  let result, endedLate, released;
  try {
    result = await work(token, signal);
    signal.throwIfAborted();
    endedLate = mayHaveExpired(); // the timer cannot fire while `work` blocks or the process is frozen
  } finally {
    stop.abort();
    clearInterval(renewals);
    clearTimeout(timer);
    released = await fetch(`${api}/${token}`, { method: "DELETE", headers, signal: AbortSignal.timeout(2000) })
      .then(async (response) => (await response.json()).released)
      .catch(() => undefined); // the lease then expires by itself
  }
  // If the work ended in time, a release that comes too late says nothing against it.
  const lost = endedLate ? !released : released === false && !mayHaveExpired();
  if (lost) throw new Error("the lease was lost before the work ended");
  return result;
}
