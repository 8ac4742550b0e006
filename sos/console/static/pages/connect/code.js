/** Text to paste, with a choice between its variants. */

import { fill, h } from "../../lib/dom.js";
import { toast } from "../../lib/toast.js";
import { button } from "../../lib/ui.js";

/** Returns {element, redraw}. The element shows `textOf(name)` for the chosen one of `names`. */
export function codeChoice(label, names, textOf) {
  let [chosen] = names;
  const code = h("pre", { tabindex: 0, role: "group", "aria-label": label });
  const choose = (name) => () => {
    chosen = name;
    redraw();
  };
  const tabs = names.map((name) => h("button", { type: "button", onclick: choose(name) }, name));

  function redraw() {
    for (const tab of tabs) tab.ariaCurrent = tab.textContent === chosen ? "true" : null;
    fill(code, textOf(chosen));
  }

  async function copy() {
    try {
      await navigator.clipboard.writeText(code.textContent);
      toast("Copied to the clipboard.");
    } catch {
      getSelection()?.selectAllChildren(code);
      toast("The browser denied access to the clipboard. Copy the selected text.", "danger");
    }
  }

  redraw();
  const element = h(
    "div",
    { class: "stack code-choice" },
    h("div", { class: "tabs" }, tabs),
    h("div", { class: "code" }, code, button("Copy", { icon: "copy", onclick: copy })),
  );
  return { element, redraw };
}
