/** The control that chooses how far the charts reach back. */

import { h } from "../../lib/dom.js";

/**
 * Returns the buttons, and `mark(range)`, which shows one of them as pressed. A choice goes into
 * the address as `range`, so that it survives a reload.
 * @param {string[]} ranges Such as "hour" and "day".
 * @param {(range: string) => void} onChoose
 */
export function rangePicker(ranges, onChoose) {
  const buttons = ranges.map((range) => {
    const onclick = () => {
      history.replaceState(null, "", `${location.hash.split("?")[0]}?range=${range}`);
      onChoose(range);
    };
    return h("button", { type: "button", onclick }, range[0].toUpperCase() + range.slice(1));
  });

  /** @param {string} range */
  function mark(range) {
    for (const [index, button] of buttons.entries()) button.ariaPressed = ranges[index] === range;
  }

  const attributes = { class: "segments", role: "group", "aria-label": "Time range" };
  return { element: h("div", attributes, buttons), mark };
}

/**
 * The heading of a part of a page, with a control at its right.
 * @param {string} title
 * @param {HTMLElement} [control]
 */
export function partHeader(title, control) {
  return h("header", { class: "row spread part-header" }, h("h2", {}, title), control);
}
