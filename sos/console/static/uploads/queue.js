/**
 * The uploads of this tab, which continue while the user changes page.
 * An upload is {bucket, key, file, condition, state, sent, error}. Its state goes from "waiting"
 * through "sending" to "done", "failed" or "cancelled". `replaced` is the object that it
 * overwrites, if any, and `change` the id of its write.
 */

import { findObjects } from "../objects/listing.js";
import { sendFile } from "./send-file.js";

// A file uses up to two connections, and browsers open six for each host.
const FILES_AT_ONCE = 2;

/** Fires "change" on any change, and "stored" with the upload as `detail`. */
export const events = new EventTarget();
export const uploads = new Set();

const waiting = new Set();
/** Maps each upload that is being sent to {controller, finished}. */
const running = new Map();

export function isBusy() {
  return waiting.size + running.size > 0;
}

/** Uploads each {key, file, condition}. `condition` has the headers of a conditional write. */
export function enqueue(bucket, files) {
  if (!isBusy()) forget(["done", "cancelled"]);
  for (const file of files) wait({ bucket, ...file });
  advance();
}

export function retry(selected) {
  selected.forEach(wait);
  advance();
}

/** Whether an upload has failed because its key holds something other than what was expected. */
export function hasConflict({ error }) {
  return ["PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey"].includes(error?.code);
}

/** Repeats an upload without its condition. */
export async function overwrite(upload) {
  const found = await findObjects(upload.bucket, [upload.key]).catch(() => null);
  if (!uploads.has(upload) || !hasConflict(upload)) return;
  upload.replaced = found?.get(upload.key);
  upload.condition = {};
  retry([upload]);
}

export function cancel(upload) {
  if (waiting.delete(upload)) upload.state = "cancelled";
  running.get(upload)?.controller.abort();
  changed();
}

/** Cancels every upload, and resolves when their parts have been removed. */
export async function cancelAll() {
  [...waiting, ...running.keys()].forEach(cancel);
  await Promise.all([...running.values()].map(({ finished }) => finished));
}

/** Removes the uploads in these states from the list. */
export function forget(states = ["done", "cancelled", "failed"]) {
  for (const upload of uploads) if (states.includes(upload.state)) uploads.delete(upload);
  changed();
}

function wait(upload) {
  if (running.has(upload)) return;
  Object.assign(upload, { state: "waiting", sent: 0, error: null });
  uploads.add(upload);
  waiting.add(upload);
}

function advance() {
  for (const upload of waiting) {
    if (running.size >= FILES_AT_ONCE) break;
    waiting.delete(upload);
    const controller = new AbortController();
    running.set(upload, { controller, finished: run(upload, controller.signal) });
  }
  changed();
}

async function run(upload, signal) {
  upload.state = "sending";
  try {
    upload.change = await sendFile(upload, signal, (sent) => {
      upload.sent = sent;
      changed();
    });
    Object.assign(upload, { state: "done", sent: upload.file.size });
    events.dispatchEvent(new CustomEvent("stored", { detail: upload }));
  } catch (error) {
    const state = error.name === "AbortError" ? "cancelled" : "failed";
    Object.assign(upload, { state, sent: 0, error });
  }
  running.delete(upload);
  advance();
}

function changed() {
  events.dispatchEvent(new Event("change"));
}

window.addEventListener("beforeunload", (event) => {
  if (isBusy()) event.preventDefault();
});
