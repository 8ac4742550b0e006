/** Short messages that confirm an action or report its failure. */

import { h } from "./dom.js";
import { icon } from "./icons.js";

const VISIBLE_MS = { ok: 4000, warning: 20000, danger: 10000 };

/** Shows a message; `tone` is "ok", "warning" or "danger". */
export function toast(message, tone = "ok") {
  const element = createToast(tone, h("span", {}, message));
  setTimeout(() => element.remove(), VISIBLE_MS[tone]);
}

/** Shows a message that stays until the caller removes the returned element. */
export function createToast(tone, ...content) {
  const element = h(
    "div",
    { class: `toast ${tone}`, role: tone === "danger" ? "alert" : "status" },
    icon(tone === "ok" ? "check" : "alert"),
    content,
  );
  // A modal dialog covers the page and hides it from screen readers.
  const inDialog = [...document.querySelectorAll("dialog[open] > .toasts")].at(-1);
  (inDialog ?? document.getElementById("toasts")).append(element);
  return element;
}
