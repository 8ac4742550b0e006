/** A choice among a few options, each with a hint. */

import { h, uniqueId } from "../../lib/dom.js";

/**
 * Returns {element, value}. `value()` returns the key of the chosen option.
 * @param {string} legend
 * @param {Record<string, {label: string, hint: string, isDisabled?: boolean}>} options
 * @param {string} current
 * @param {Record<string, HTMLElement>} details Elements that show only while their option is chosen.
 */
export function radioGroup(legend, options, current, details = {}) {
  const name = uniqueId();
  const choice = (value) => {
    const { label, hint, isDisabled } = options[value];
    return h(
      "label",
      { class: "choice" },
      h("input", { type: "radio", name, value, checked: value === current, disabled: isDisabled }),
      h("span", { class: "two-lines" }, h("b", {}, label), h("span", { class: "hint" }, hint)),
    );
  };
  const value = () => choices.querySelector(":checked").value;
  const showDetails = () => {
    for (const [option, element] of Object.entries(details)) element.hidden = option !== value();
  };
  const choices = h("div", { class: "choices", onchange: showDetails }, Object.keys(options).map(choice));
  showDetails();
  return { element: h("fieldset", {}, h("legend", {}, legend), choices, Object.values(details)), value };
}
