/** The body of a settings card, with loading and error states that fit into a card. */

import { fill, h } from "../../lib/dom.js";
import { button, loadingState, notice } from "../../lib/ui.js";

/** Returns an element that shows what `produce()` resolves to. */
export function section(produce) {
  const element = h("div", { class: "stack section" });

  async function load() {
    fill(element, loadingState());
    try {
      fill(element, await produce());
    } catch (error) {
      if (error.status === 403) {
        fill(element, notice("info", "You may not read this setting."));
      } else if (error.name !== "AbortError") {
        const retry = button("Try again", { icon: "refresh", onclick: load });
        fill(element, notice("danger", error.message), h("div", {}, retry));
      }
    }
  }

  load();
  return element;
}
