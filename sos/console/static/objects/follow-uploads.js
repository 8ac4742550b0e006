/** Keeps a listing up to date while files are uploaded into its folder. */

import { throttled } from "../lib/dom.js";
import { events, uploads } from "../uploads/queue.js";
import { pause } from "../uploads/retry.js";

const PAUSE_MS = 700;
const PAUSE_FACTOR = 3; // A slow listing takes at most a quarter of the time.
const REDRAW_MS = 100;

/**
 * Lists again as soon as an upload is stored. Further uploads share the listing after a pause.
 * Returns a function that says whether the listing still lacks an upload, finished or not.
 * @param {object} listing
 * @param {(upload: {bucket: string, key: string}) => boolean} listing.covers
 * @param {() => boolean} listing.isLoading
 * @param {() => Promise<unknown>} listing.refresh
 * @param {() => void} listing.redraw Called when the result of the returned function changes.
 * @param {AbortSignal} signal
 */
export function followUploads({ covers, isLoading, refresh, redraw }, signal) {
  let isStale = false;
  let isFollowing = false;
  let wasExpecting = false;

  function isExpecting() {
    if (isStale) return true;
    for (const upload of uploads) {
      if (["waiting", "sending"].includes(upload.state) && covers(upload)) return true;
    }
    return false;
  }

  async function follow() {
    isFollowing = true;
    while (isStale && !signal.aborted) {
      const startMs = performance.now();
      if (!isLoading()) {
        isStale = false;
        await refresh();
      }
      await pause(Math.max(PAUSE_MS, PAUSE_FACTOR * (performance.now() - startMs)));
    }
    isFollowing = false;
  }

  function onStored(event) {
    if (!covers(event.detail)) return;
    isStale = true;
    if (!isFollowing) follow();
  }

  function onChange() {
    if (wasExpecting === isExpecting()) return;
    wasExpecting = !wasExpecting;
    redraw();
  }

  events.addEventListener("stored", onStored, { signal });
  events.addEventListener("change", throttled(onChange, REDRAW_MS), { signal });
  onChange();
  return isExpecting;
}
