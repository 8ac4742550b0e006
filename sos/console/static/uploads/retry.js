/** Repeats requests that failed for a reason that may pass, such as an election. */

const DELAYS_MS = [500, 1000, 2000, 4000, 8000];
const TRANSIENT_STATUSES = new Set([0, 408, 429, 500, 502, 503, 504]);

/** Calls `request` until it succeeds, fails for good, or `signal` aborts. */
export async function withRetries(request, signal) {
  for (let attempt = 0; ; attempt++) {
    signal?.throwIfAborted();
    try {
      return await request();
    } catch (error) {
      if (!TRANSIENT_STATUSES.has(error.status) || attempt === DELAYS_MS.length) throw error;
    }
    await pause(DELAYS_MS[attempt], signal);
  }
}

export function randomToken() {
  return crypto.getRandomValues(new Uint32Array(4)).join("-");
}

/** With this header, a repeated conditional write gets the result of its first attempt. */
export function invocationHeader() {
  return { "amz-sdk-invocation-id": randomToken() };
}

export function pause(delayMs, signal) {
  return new Promise((resolve) => {
    setTimeout(resolve, delayMs);
    signal?.addEventListener("abort", resolve, { once: true });
  });
}
