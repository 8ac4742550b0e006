/** Keeps parts of a page up to date. */

import { unreachableError } from "../../lib/api.js";
import { fill } from "../../lib/dom.js";

// A paused or partitioned node accepts the connection and never answers.
const ANSWER_MS_MAX = 10000;

/** Calls `request(signal)` until `signal` aborts, with a pause after each answer or failure. */
export async function poll(request, pauseMs, signal, onAnswer, onError) {
  while (!signal.aborted) {
    const attempt = new AbortController();
    const timer = setTimeout(() => attempt.abort(), ANSWER_MS_MAX);
    await request(attempt.signal).then(
      (answer) => signal.aborted || onAnswer(answer),
      (error) => signal.aborted || onError(attempt.signal.aborted ? unreachableError() : error),
    );
    clearTimeout(timer);
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

/** Like `fill`, but keeps equal content, so that selected text stays and is not read out again. */
export function refill(element, ...children) {
  const next = fill(element.cloneNode(), children);
  if (!next.isEqualNode(element)) fill(element, [...next.childNodes]);
}
