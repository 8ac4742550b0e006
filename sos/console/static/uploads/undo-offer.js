/** Offers to undo the uploads that have replaced objects, once the queue is idle. */

import { plural } from "../lib/format.js";
import { canUndo, UndoLog } from "../objects/undo.js";
import { events, isBusy } from "./queue.js";

/** @type {{log: UndoLog, uploads: any[]} | null} */
let round = null;

export function offerUndoAfterUploads() {
  events.addEventListener("stored", (event) => {
    const upload = /** @type {CustomEvent} */ (event).detail;
    if (!upload.replaced) return;
    round ??= { log: new UndoLog(), uploads: [] };
    round.uploads.push(upload);
  });
  events.addEventListener("change", () => {
    if (!round || isBusy()) return;
    offer(round.log, round.uploads);
    round = null;
  });
}

async function offer(log, uploads) {
  const verdicts = new Map();
  for (const { bucket, key, change, replaced } of uploads) {
    if (!verdicts.has(bucket)) verdicts.set(bucket, await canUndo(bucket, key, ["overwrite"]));
    if (verdicts.get(bucket)) log.add({ bucket, key, change, replaced });
  }
  if (log.items.length > 0) log.announce(`Replaced ${plural(log.items.length, "object")}.`);
}
