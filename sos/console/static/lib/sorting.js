/** The order of names, and the buttons that sort a table. */

import { h } from "./dom.js";
import { icon } from "./icons.js";

/** @typedef {{column: string, isDescending: boolean}} Sort */

const COLLATOR = new Intl.Collator(undefined, { numeric: true });

/**
 * Orders names for people, in the browser's language: img2 precedes img10. Only equal names tie.
 * @type {(a: string, b: string) => number}
 */
export function compareNames(a, b) {
  return COLLATOR.compare(a, b) || Number(a > b) - Number(a < b);
}

/**
 * Returns a sorted copy of `rows`. `nameOf` is needed unless the rows are names.
 * @type {<Row>(rows: Iterable<Row>, nameOf?: (row: Row) => string) => Row[]}
 */
export function sortedByName(rows, nameOf = String) {
  return [...rows].sort((a, b) => compareNames(nameOf(a), nameOf(b)));
}

/**
 * Parses a value of the address, such as "size" or "-size". Any other value sorts by name.
 * @type {(text: string, columns: string[]) => Sort}
 */
export function parseSort(text, columns) {
  const column = text.replace(/^-/, "");
  if (!columns.includes(column)) return { column: "name", isDescending: false };
  return { column, isDescending: column !== text };
}

/**
 * Returns the address's value after a click on `column`. A second click reverses the order.
 * Names start with the first, and figures and times with the highest.
 * @type {(sort: Sort, column: string) => string}
 */
export function nextSort(sort, column) {
  const isDescending = sort.column === column ? !sort.isDescending : column !== "name";
  return isDescending ? `-${column}` : column;
}

/** @type {(sort: Sort, column: string) => string | null} The heading's `aria-sort`. */
export function sortDirection(sort, column) {
  if (sort.column !== column) return null;
  return sort.isDescending ? "descending" : "ascending";
}

/** @type {(label: string, onclick: () => void) => HTMLElement} */
export function sortButton(label, onclick) {
  return h("button", { type: "button", class: "sort", onclick }, label, icon("chevron-down"));
}
