/** The panel that shows the upload queue on every page, and gets out of the way once it is done. */

import { fill, h, throttled } from "../lib/dom.js";
import { formatBytes, formatCount, plural, visible } from "../lib/format.js";
import { button, iconButton, progressBar } from "../lib/ui.js";
import {
  cancel, cancelAll, events, forget, hasConflict, isBusy, overwrite, retry, uploads,
} from "./queue.js";
import { offerUndoAfterUploads } from "./undo-offer.js";

const ROWS_MAX = 100;
const REDRAW_MS = 150;
const STATES_BY_URGENCY = ["sending", "failed", "waiting", "cancelled", "done"];

const title = h("h2", { role: "status" });
const amount = h("p", { class: "hint" });
const total = progressBar("All uploads", 0, 1);
const list = h("ul", { tabindex: 0, "aria-label": "Files" });
const cancelButton = button("Cancel all", { kind: "small", onclick: cancelAll });
const retryButton = button("Retry failed", { kind: "small", onclick: retryFailed });
const closeButton = iconButton("close", "Close uploads", { onclick: () => forget() });
const foldButton = iconButton("chevron-down", "Show files", { onclick: () => fold(!list.hidden) });
foldButton.ariaExpanded = "true";
/** Rows are updated in place, so that a button keeps the focus while its upload progresses. */
const rows = new WeakMap();

export const uploadPanel = h(
  "section",
  { class: "uploads", "aria-label": "Uploads", hidden: true },
  h("header", {}, h("div", {}, title, amount), retryButton, cancelButton, foldButton, closeButton),
  total,
  list,
);

events.addEventListener("change", throttled(draw, REDRAW_MS));
offerUndoAfterUploads();
window.addEventListener("hashchange", () => isFinished() && forget());

/** Whether nothing is left that needs the user's attention. */
function isFinished() {
  return !isBusy() && inState("failed").length === 0;
}

function inState(...states) {
  return states.flatMap((state) => [...uploads].filter((upload) => upload.state === state));
}

function retryFailed() {
  retry(inState("failed"));
}

function fold(isFolded) {
  list.hidden = isFolded;
  foldButton.ariaExpanded = String(!list.hidden);
}

function draw() {
  uploadPanel.hidden = uploads.size === 0;
  if (uploadPanel.classList.contains("finished") !== isFinished()) {
    fold(uploadPanel.classList.toggle("finished"));
  }
  const counted = inState("sending", "waiting", "done");
  const size = counted.reduce((sum, upload) => sum + upload.file.size, 0);
  const sent = counted.reduce((sum, upload) => sum + upload.sent, 0);
  const summary = isBusy() ? `Uploading ${plural(counted.length, "file")}` : outcome();
  if (title.textContent !== summary) title.textContent = summary;
  const done = formatCount(inState("done").length);
  fill(amount, isBusy() && `${done} done · ${formatBytes(sent)} of ${formatBytes(size)}`);
  Object.assign(total, { max: size || 1, value: sent, hidden: !isBusy() });
  cancelButton.hidden = !isBusy();
  closeButton.hidden = isBusy();
  retryButton.hidden = isBusy() || inState("failed").length === 0;
  drawRows();
}

function outcome() {
  const words = { done: "uploaded", failed: "failed", cancelled: "cancelled" };
  return Object.entries(words)
    .map(([state, word]) => [inState(state).length, word])
    .filter(([count]) => count > 0)
    .map(([count, word], index) => `${index ? formatCount(count) : plural(count, "file")} ${word}`)
    .join(", ");
}

function drawRows() {
  const isShort = uploads.size <= ROWS_MAX;
  const shown = isShort ? [...uploads] : inState(...STATES_BY_URGENCY).slice(0, ROWS_MAX);
  const elements = shown.map((upload) => {
    if (!rows.has(upload)) rows.set(upload, createRow(upload));
    return rows.get(upload)();
  });
  if (!isShort) elements.push(h("li", {}, `and ${formatCount(uploads.size - ROWS_MAX)} more`));
  for (const old of [...list.children]) if (!elements.includes(old)) old.remove();
  elements.forEach((element, index) => {
    if (list.children[index] !== element) list.insertBefore(element, list.children[index] ?? null);
  });
}

/** Returns a function that brings the upload's row up to date and returns its element. */
function createRow(upload) {
  const key = visible(upload.key);
  const status = h("p", { class: "hint" });
  const bar = progressBar(key, 0, upload.file.size);
  const stop = iconButton("close", `Cancel ${key}`, { onclick: () => cancel(upload) });
  const again = iconButton("refresh", `Retry ${key}`, { onclick: () => retry([upload]) });
  const replace = button("Replace", { kind: "small", onclick: () => overwrite(upload) });
  const name = h("p", { class: "upload-name", title: `${upload.bucket}/${key}` }, key);
  const element = h("li", {}, h("div", {}, name, status, bar), stop, again, replace);
  return () => {
    element.className = upload.state;
    status.textContent = describe(upload);
    Object.assign(bar, { value: upload.sent, hidden: upload.state !== "sending" });
    stop.hidden = !["waiting", "sending"].includes(upload.state);
    replace.hidden = !hasConflict(upload);
    again.hidden = hasConflict(upload) || !["failed", "cancelled"].includes(upload.state);
    return element;
  };
}

function describe({ state, sent, file, error }) {
  const size = formatBytes(file.size);
  if (hasConflict({ error })) return "An object with this name exists, or has changed.";
  if (state === "failed") return error.message;
  if (state === "sending") return `${formatBytes(sent)} of ${size}`;
  if (state === "cancelled") return "Cancelled";
  return `${state === "done" ? "Uploaded" : "Waiting"} · ${size}`;
}
