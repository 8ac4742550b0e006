/** Keyboard shortcuts. */

const FIELDS = "textarea, select, input:not([type=checkbox], [type=radio])";

/**
 * Whether the key was pressed outside any field, and without a modifier of the browser's shortcuts.
 * Some layouts need Shift or AltGr to type a character, and Windows reports AltGr as Ctrl and Alt.
 * @param {KeyboardEvent} event
 */
export function isShortcut(event) {
  const hasModifier = event.ctrlKey || event.altKey || event.metaKey;
  if (hasModifier && !event.getModifierState("AltGraph")) return false;
  return !event.defaultPrevented && !(event.target instanceof Element && event.target.matches(FIELDS));
}

/**
 * Moves the focus to the page's first search field if the key is "/".
 * @param {KeyboardEvent} event
 */
export function focusSearchOnSlash(event) {
  if (event.key !== "/" || !isShortcut(event) || document.querySelector("dialog[open]")) return;
  const search = document.querySelector("main input[type=search]");
  if (!(search instanceof HTMLInputElement)) return;
  event.preventDefault();
  search.focus();
  search.select();
}
