/** A table whose headings sort it. */

import { h } from "../../lib/dom.js";
import { compareNames, nextSort, parseSort, sortButton, sortDirection } from "../../lib/sorting.js";
import { table } from "../../lib/ui.js";

/**
 * Sorts by the columns that have `sort` (their name in the address) and `value(row)`. The column
 * "name" is required, and breaks ties. Other values are numbers, and unknown ones always come last.
 */
export class TableOrder {
  /** @param {any[]} columns @param {string} text The address's value, such as "-size". */
  constructor(columns, text) {
    this.columns = columns;
    this.sortable = new Map(columns.filter(({ sort }) => sort).map((column) => [column.sort, column]));
    this.sort = parseSort(text, [...this.sortable.keys()]);
  }

  sorted(rows) {
    const nameOf = this.sortable.get("name").value;
    const byName = (a, b) => compareNames(nameOf(a), nameOf(b));
    const sign = this.sort.isDescending ? -1 : 1;
    if (this.sort.column === "name") return rows.toSorted((a, b) => sign * byName(a, b));
    const { value } = this.sortable.get(this.sort.column);
    const rank = (row) => (Number.isFinite(value(row)) ? sign * value(row) : Infinity);
    return rows.toSorted((a, b) => rank(a) - rank(b) || byName(a, b));
  }

  /**
   * Returns the table of `rows`, which are sorted already. A click calls `onSort` with the
   * address's new value. If a narrow window hides a column, its button stands above the table,
   * and while the column decides the order, its value stands in the first cell.
   */
  table(label, rows, onSort) {
    const control = (column) => sortButton(column.label, () => onSort(nextSort(this.sort, column.sort)));
    const direction = (column) => sortDirection(this.sort, column.sort);
    const standIn = (column) => `stand-in ${column.class}`;
    const hideable = [...this.sortable.values()].filter((column) => /\boptional\b/.test(column.class));
    const current = hideable.find(direction);
    const figure = (row) =>
      current && h("div", { class: `hint ${standIn(current)}` }, `${current.label}: `, current.cell(row));
    const columns = this.columns.map((column, index) => ({
      ...column,
      label: column.sort ? control(column) : column.label,
      direction: direction(column),
      cell: (row) => [column.cell(row), index === 0 && figure(row)],
    }));
    const extra = (column) =>
      h("span", { class: standIn(column), "data-sort": direction(column) }, control(column));
    return [
      h("div", { class: "row sort-bar", role: "group", "aria-label": "Sort by" }, "Sort by", hideable.map(extra)),
      table(label, columns, rows),
    ];
  }
}
