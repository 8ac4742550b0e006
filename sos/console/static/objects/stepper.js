/** The buttons and arrow keys that move an object's panel to the previous or next row. */

import { fill, h } from "../lib/dom.js";
import { formatCount } from "../lib/format.js";
import { isShortcut } from "../lib/keyboard.js";
import { iconButton } from "../lib/ui.js";

/** These elements use the arrow keys themselves. */
const OWN_ARROWS = "audio, video, input, .preview-table";

/**
 * @typedef {object} Sequence
 * @property {() => string[]} keys The objects that have rows, in the order shown.
 * @property {() => boolean} hasMore Whether further rows can be loaded.
 * @property {() => Promise<boolean>} loadMore Resolves to whether it succeeded.
 */

export class Stepper {
  position = h("span", { class: "hint", role: "status" });
  previous = this.button("chevron-left", "Previous object", "ArrowLeft", -1);
  next = this.button("chevron-right", "Next object", "ArrowRight", 1);
  element = h("div", { class: "row nowrap stepper" }, this.previous, this.position, this.next);

  /**
   * @param {Sequence} sequence
   * @param {string} key The open object.
   * @param {(key: string) => void} onStep
   */
  constructor(sequence, key, onStep) {
    this.sequence = sequence;
    this.key = key;
    this.onStep = onStep;
    this.draw();
  }

  button(iconName, label, shortcut, offset) {
    const onclick = () => this.step(offset);
    return iconButton(iconName, label, { "aria-keyshortcuts": shortcut, onclick });
  }

  /** An object without a row, such as one that a link has opened, has no neighbours. */
  draw() {
    const keys = this.sequence.keys();
    const hasMore = this.sequence.hasMore();
    const index = keys.indexOf(this.key);
    this.element.hidden = index < 0;
    // Unlike `disabled`, this lets the button keep the focus.
    this.previous.ariaDisabled = String(index === 0);
    this.next.ariaDisabled = String(index === keys.length - 1 && !hasMore);
    const text = `${formatCount(index + 1)} of ${formatCount(keys.length)}${hasMore ? "+" : ""}`;
    if (this.position.textContent !== text) fill(this.position, text);
  }

  async step(offset) {
    const { sequence, key } = this;
    while (offset > 0 && sequence.keys().at(-1) === key && sequence.hasMore()) {
      if (!(await sequence.loadMore()) || this.key !== key || !this.element.isConnected) return;
    }
    const keys = sequence.keys();
    const neighbour = keys.includes(key) ? keys[keys.indexOf(key) + offset] : undefined;
    if (neighbour === undefined) return;
    this.key = neighbour;
    this.draw();
    this.onStep(neighbour);
  }

  /** A held key does not repeat, because each step sends requests. */
  onKeyDown(event) {
    const offset = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!offset || !isShortcut(event) || event.shiftKey || event.target.closest(OWN_ARROWS)) return;
    event.preventDefault();
    if (!event.repeat) this.step(offset);
  }
}
