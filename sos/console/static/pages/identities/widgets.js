/** Components of the identity pages. None of them loads more than one page of names at a time. */

import { fill, h, throttled, uniqueId } from "../../lib/dom.js";
import { button, table } from "../../lib/ui.js";
import { attempt, textInput } from "../shared/widgets.js";

export const TYPING_DELAY_MS = 200;
const IN_PAGES = "Each page of names is sorted separately.";

export function muted(text) {
  return h("p", { class: "muted" }, text);
}

/** Resolves to a table with a "Show more" button. `fetchPage(marker)` gives {rows, marker}. */
export async function pagedTable({ label, columns, fetchPage, empty }) {
  let page = await fetchPage();
  if (page.rows.length === 0 && !page.marker) return empty;
  const frame = table(label, columns, page.rows);
  const failure = h("div", { class: "slot" });
  const more = button("Show more", { onclick: () => attempt(more, failure, showMore) });

  async function showMore() {
    page = await fetchPage(page.marker);
    const rows = [...table(label, columns, page.rows).querySelector("tbody").rows];
    frame.querySelector("tbody").append(...rows);
    rows[0]?.querySelector("a")?.focus();
    if (!page.marker) more.parentElement.remove();
  }

  return [frame, failure, page.marker ? h("div", { class: "row hint" }, more, IN_PAGES) : null];
}

/** Returns an input for the name of an existing entry, and the list of its suggestions. */
export function namePicker(directory, kind, attributes) {
  const options = h("datalist", { id: uniqueId() });
  const oninput = throttled(suggest, TYPING_DELAY_MS);
  const input = textInput({ list: options.id, oninput, ...attributes });

  async function suggest() {
    const typed = input.value;
    // Submitting the form reports any error, so a failed suggestion stays silent.
    const { rows } = await directory.list(kind, typed.trim()).catch(() => ({ rows: [] }));
    if (typed !== input.value) return;
    fill(options, rows.map((row) => h("option", { value: row[kind.nameField] })));
  }

  suggest();
  return [input, options];
}

/** Indents a policy that is stored as one line. */
function indented(text) {
  return text.trim().includes("\n") ? text : JSON.stringify(JSON.parse(text), null, 2);
}

export function policyView(text) {
  return h("pre", { tabindex: 0 }, indented(text));
}

export function policyEditor(text) {
  const attributes = { class: "editor mono", rows: 16, spellcheck: "false", required: true };
  return h("textarea", { ...attributes, value: indented(text) });
}
