/**
 * A table body that holds only the rows near the window. Only one row is in the tab order, and the
 * arrow keys, Page Up, Page Down, Home and End move between the rows.
 */

import { h } from "../lib/dom.js";

const ROW_PX = 46; // as in css/objects.css
const SPARE_ROWS = 15;
const NEAR_END_ROWS = 200;
const CONTROLS = "a, button, input";

export class ScrollingRows {
  /** @type {any[]} */
  items = [];
  /** Maps the JSON of an item to its element, so that an unchanged row keeps the focus. */
  drawn = new Map();
  activeIndex = 0;
  above = h("tr", { class: "spacer", "aria-hidden": "true" });
  below = h("tr", { class: "spacer", "aria-hidden": "true" });
  element = h("tbody", {}, this.above, this.below);

  /** `createRow(item)` returns a row, and `updateRow(row, item)` is called at each drawing. */
  constructor({ createRow, updateRow, onNearEnd, signal }) {
    this.createRow = createRow;
    this.updateRow = updateRow;
    this.onNearEnd = onNearEnd;
    for (const type of ["scroll", "resize"]) {
      window.addEventListener(type, () => this.draw(), { signal });
    }
    this.element.addEventListener("keydown", (event) => this.moveFocus(event));
    this.element.addEventListener("focusin", ({ target }) => {
      this.activeIndex = indexOf(target.closest("tr"));
      this.updateTabOrder();
    });
  }

  draw(items = this.items) {
    this.items = items;
    if (!this.element.isConnected) return;
    const count = Math.ceil(innerHeight / ROW_PX) + 2 * SPARE_ROWS;
    const hidden = Math.floor(-this.element.getBoundingClientRect().top / ROW_PX);
    const start = clamp(hidden - SPARE_ROWS, 0, items.length - count);
    const end = Math.min(items.length, start + count);
    const wanted = new Map();
    for (let index = start; index < end; index++) {
      const id = JSON.stringify(items[index]);
      const row = this.drawn.get(id) ?? this.createRow(items[index]);
      row.ariaRowIndex = index + 2;
      this.updateRow(row, items[index]);
      wanted.set(id, row);
    }
    for (const [id, row] of this.drawn) if (!wanted.has(id)) row.remove();
    let previous = this.above;
    for (const row of wanted.values()) {
      if (previous.nextSibling !== row) previous.after(row);
      previous = row;
    }
    this.drawn = wanted;
    this.above.style.height = `${start * ROW_PX}px`;
    this.below.style.height = `${(items.length - end) * ROW_PX}px`;
    this.activeIndex = clamp(this.activeIndex, start, end - 1);
    this.updateTabOrder();
    if (end + NEAR_END_ROWS >= items.length) this.onNearEnd();
  }

  /** Makes the next drawing create every row anew. */
  reset() {
    for (const row of this.drawn.values()) row.remove();
    this.drawn.clear();
  }

  updateTabOrder() {
    for (const row of this.drawn.values()) {
      const tabIndex = indexOf(row) === this.activeIndex ? 0 : -1;
      for (const control of row.querySelectorAll(CONTROLS)) control.tabIndex = tabIndex;
    }
  }

  moveFocus(event) {
    const page = Math.floor(innerHeight / ROW_PX) - 2;
    const steps = { ArrowUp: -1, ArrowDown: 1, PageUp: -page, PageDown: page };
    const step = { ...steps, Home: -Infinity, End: Infinity }[event.key];
    if (!step || event.altKey) return;
    event.preventDefault();
    const index = clamp(this.activeIndex + step, 0, this.items.length - 1);
    this.focusCell(index, event.target.closest("td").cellIndex);
  }

  /** Scrolls to a row, and focuses its control in `column`. */
  focusCell(index, column) {
    const top = this.element.getBoundingClientRect().top + index * ROW_PX;
    // The margins keep the row clear of the heading and of the selection bar.
    window.scrollBy(0, top - clamp(top, ROW_PX, innerHeight - 3 * ROW_PX));
    this.draw();
    const row = this.drawn.get(JSON.stringify(this.items[index]));
    (row.cells[column].querySelector(CONTROLS) ?? row.querySelector(CONTROLS)).focus();
  }
}

/** ARIA counts rows from 1, and the heading is the first. */
function indexOf(row) {
  return Number(row.ariaRowIndex) - 2;
}

function clamp(value, low, high) {
  return Math.max(low, Math.min(value, high));
}
