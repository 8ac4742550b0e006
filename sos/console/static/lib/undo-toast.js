/** A message with an Undo button. It outlives the page, but not the login. */

import { fill, h } from "./dom.js";
import { createToast } from "./toast.js";
import { button, iconButton } from "./ui.js";

const VISIBLE_S = 30;
const OFFERS_MAX = 3;

/**
 * The messages, oldest first.
 * @type {Set<{element: HTMLElement, undo: HTMLElement, isRunning: boolean, close: () => void}>}
 */
const offers = new Set();

/**
 * Shows `message`. The button calls `run` once, which shows its progress in `status`.
 * @param {string} message
 * @param {string} tone
 * @param {(status: HTMLElement, signal: AbortSignal) => Promise<void>} run
 */
export function undoToast(message, tone, run) {
  const stopped = new AbortController();
  const status = h("div", { class: "toast-text" }, message);
  const keys = { title: "Undo (Ctrl+Z)", "aria-keyshortcuts": "Control+Z Meta+Z" };
  const undo = button("Undo", { kind: "small", onclick: start, ...keys });
  // The second half of a double click on Undo must not stop it.
  const onclick = ({ detail }) => detail < 2 && close();
  const dismiss = iconButton("close", "Dismiss", { onclick });
  const element = createToast(tone, status, undo, dismiss);
  element.classList.add("with-undo");
  const offer = { element, undo, isRunning: false, close };
  let remainingS = VISIBLE_S;
  // Only the seconds count in which the user could have used the button, and was not about to.
  const timer = setInterval(() => {
    const isAttended = element.matches(":hover, :focus-within");
    if (isAttended || offer.isRunning || document.hidden || isCovered(element)) return;
    if (--remainingS === 0) close();
  }, 1000);

  async function start() {
    if (offer.isRunning) return;
    offer.isRunning = true;
    element.style.minWidth = `${element.offsetWidth}px`;
    undo.ariaBusy = "true";
    dismiss.ariaLabel = "Stop";
    dismiss.title = "Stop";
    fill(status);
    try {
      await run(status, stopped.signal);
    } finally {
      close();
    }
  }

  function close() {
    stopped.abort();
    clearInterval(timer);
    offers.delete(offer);
    const hasFocus = element.contains(document.activeElement);
    element.remove();
    if (hasFocus) document.querySelector("main")?.focus({ preventScroll: true });
  }

  offers.add(offer);
  const idle = [...offers].filter(({ isRunning }) => !isRunning);
  for (const old of idle.slice(0, -OFFERS_MAX)) old.close();
}

/** Removes every such message, and stops what is being undone. */
export function closeUndoToasts() {
  for (const offer of offers) offer.close();
}

/** @param {HTMLElement} element */
function isCovered(element) {
  const dialog = [...document.querySelectorAll("dialog[open]")].at(-1);
  return dialog !== undefined && !dialog.contains(element);
}

window.addEventListener("keydown", (event) => {
  const isShortcut = (event.ctrlKey || event.metaKey) && !event.shiftKey && event.key === "z";
  const isTyping = document.activeElement?.matches("textarea, input:not([type=checkbox])");
  const newest = [...offers].at(-1);
  if (!isShortcut || event.repeat || isTyping || !newest || isCovered(newest.element)) return;
  event.preventDefault();
  newest.undo.click();
});
