/** Modal dialogs. The browser traps the focus, closes on Escape and restores the focus. */

import { fill, h, uniqueId } from "./dom.js";
import { button, iconButton, notice } from "./ui.js";

/**
 * Opens a dialog and returns its element. `kind` is "wide" or "drawer".
 * @param {{title: string, content: any, actions?: any, kind?: string}} options
 */
export function openDialog({ title, content, actions, kind = "" }) {
  const id = uniqueId();
  const close = iconButton("close", "Close", { onclick: () => dialog.close() });
  const onclose = () => {
    // A toast that confirms the dialog's action must outlive the dialog.
    document.getElementById("toasts").append(...dialog.querySelectorAll(".toast"));
    dialog.remove();
  };
  const dialog = h(
    "dialog",
    { class: kind, "aria-labelledby": id, onclose },
    h("header", {}, h("h2", { id }, title), close),
    h("div", { class: "dialog-body stack" }, content),
    actions && h("footer", {}, actions),
    h("div", { class: "toasts", "aria-live": "polite" }),
  );
  document.body.append(dialog);
  dialog.showModal();
  dialog.querySelector(".dialog-body :is(input, select, textarea):enabled")?.focus();
  return dialog;
}

/**
 * Opens a form or a confirmation. If `submit(signal)` throws, the dialog stays open and shows the
 * error; closing the dialog aborts the signal. Resolves to the result of `submit` (true if it has
 * none), or to null if the user cancels.
 * @param {{title: string, content: any, submitLabel: string, isDanger?: boolean, kind?: string,
 *   submit: (signal: AbortSignal) => any}} options
 * @returns {Promise<any>}
 */
export function formDialog({ title, content, submitLabel, isDanger, kind, submit }) {
  const closed = new AbortController();
  const failure = h("div", { class: "slot" });
  const form = h("form", { id: uniqueId(), class: "stack", onsubmit }, content, failure);
  const style = isDanger ? "danger" : "primary";
  const confirm = button(submitLabel, { kind: style, type: "submit", form: form.id });
  const cancel = button("Cancel", { onclick: () => dialog.close() });
  const dialog = openDialog({ title, content: form, actions: [cancel, confirm], kind });
  if (!form.contains(document.activeElement)) (isDanger ? cancel : confirm).focus();
  let result = null;

  async function onsubmit(event) {
    event.preventDefault();
    if (confirm.ariaBusy) return;
    confirm.ariaBusy = "true";
    fill(failure);
    try {
      result = (await submit(closed.signal)) ?? true;
      dialog.close();
    } catch (error) {
      fill(failure, notice("danger", error.message));
      failure.scrollIntoView({ block: "nearest" });
    } finally {
      confirm.ariaBusy = null;
    }
  }

  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      closed.abort();
      resolve(result);
    });
  });
}

export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
}
