/** An editable list of names with values. */

import { h } from "../../lib/dom.js";
import { button, iconButton } from "../../lib/ui.js";
import { textInput } from "./widgets.js";

/**
 * Returns {element, read}. `read()` returns the pairs that are not blank.
 * @param {string} noun What one pair is, such as "Tag".
 * @param {string[][]} pairs
 */
export function pairRows(noun, pairs) {
  const rows = h("div", { class: "stack slot tag-rows" });
  const onclick = () => addRow("", "").focus();
  const add = button(`Add ${noun.toLowerCase()}`, { icon: "plus", kind: "small", onclick });

  function addRow(name, value) {
    const input = (label, text) =>
      textInput({ "aria-label": label, placeholder: label, value: text });
    const inputs = [input(`${noun} name`, name), input(`${noun} value`, value)];
    const remove = iconButton("trash", `Remove ${noun.toLowerCase()}`, {
      onclick() {
        row.remove();
        add.focus();
      },
    });
    const row = h("div", { class: "row nowrap" }, inputs, remove);
    rows.append(row);
    return inputs[0];
  }

  function read() {
    const pair = (row) => [...row.querySelectorAll("input")].map((input) => input.value);
    return [...rows.children].map(pair).filter(([name, value]) => name || value);
  }

  for (const [name, value] of pairs) addRow(name, value);
  return { element: h("div", { class: "stack tag-rows" }, rows, h("div", {}, add)), read };
}
