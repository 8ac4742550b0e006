/** Asks before the user leaves a page that has unsaved edits. */

import { formDialog } from "./dialog.js";
import { h } from "./dom.js";

const editors = new Set();

/** Watches an editor until `signal` aborts. `isChanged()` says whether it has unsaved edits. */
export function watchEdits(title, isChanged, signal) {
  if (signal.aborted) return;
  const editor = { title, isChanged };
  editors.add(editor);
  signal.addEventListener("abort", () => editors.delete(editor));
}

/** Stops watching, for a page whose edits can no longer be saved. */
export function forgetEdits() {
  editors.clear();
}

export function hasUnsavedEdits() {
  return unsavedTitles().length > 0;
}

/** Resolves to true if the user gives up the edits. */
export function confirmLeaving() {
  return formDialog({
    title: "Leave without saving?",
    content: h("p", {}, `You have unsaved changes in: ${unsavedTitles().join(", ")}.`),
    submitLabel: "Discard and leave",
    isDanger: true,
    submit: () => true,
  });
}

function unsavedTitles() {
  return [...editors].filter(({ isChanged }) => isChanged()).map(({ title }) => title);
}

window.addEventListener("beforeunload", (event) => hasUnsavedEdits() && event.preventDefault());
