/** A table with a search field, which stays quick with thousands of rows. */

import { fill, h } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { button, emptyState, table } from "../../lib/ui.js";
import { TableOrder } from "./sortable-table.js";
import { textInput } from "./widgets.js";

const ROWS_PER_STEP = 100;

/**
 * `noun` is a plural such as "buckets". The search looks at `searchText(row)`. With `onSort`, the
 * headings sort the table, which starts in the order `sort`: see TableOrder.
 * @param {{noun: string, columns: any[], rows: any[], searchText: (row: any) => string,
 *   sort?: string, onSort?: (sort: string) => void}} options
 */
export function filteredTable({ noun, columns, rows, searchText, sort = "", onSort }) {
  const label = `Filter ${noun}`;
  const search = textInput({ type: "search", placeholder: label, "aria-label": label });
  const results = h("div", { class: "stack" });
  let order = onSort && new TableOrder(columns, sort);

  function sortBy(text) {
    const pressed = [...results.querySelectorAll(".sort")].indexOf(document.activeElement);
    order = new TableOrder(columns, text);
    show(ROWS_PER_STEP);
    results.querySelectorAll(".sort")[pressed]?.focus();
    onSort(text);
  }

  function show(count) {
    const wanted = search.value.trim().toLowerCase();
    const matches = rows.filter((row) => searchText(row).toLowerCase().includes(wanted));
    if (matches.length === 0) {
      const text = `No ${noun} contain “${search.value.trim()}”.`;
      fill(results, h("div", { class: "card" }, emptyState("search", "No matches", text)));
      return;
    }
    const onclick = () => {
      show(count + ROWS_PER_STEP);
      results.querySelector("tbody").rows[count].querySelector("a, button")?.focus();
    };
    const shown = h("span", { class: "muted" }, `${count} of ${formatCount(matches.length)}`);
    const more = h("div", { class: "row" }, button("Show more", { onclick }), shown);
    const first = (order?.sorted(matches) ?? matches).slice(0, count);
    const list = order?.table(noun, first, sortBy) ?? table(noun, columns, first);
    fill(results, list, matches.length > count && more);
  }

  search.addEventListener("input", () => show(ROWS_PER_STEP));
  // Enter must not submit a dialog that contains the table.
  search.addEventListener("keydown", (event) => event.key === "Enter" && event.preventDefault());
  show(ROWS_PER_STEP);
  return h("div", { class: "stack" }, h("div", { class: "filter" }, search), results);
}
