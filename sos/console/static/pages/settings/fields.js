/** The controls that the settings forms share. */

import { h } from "../../lib/dom.js";
import { inLargestUnit, PERIOD_UNITS } from "../../lib/format.js";
import { field } from "../../lib/ui.js";
import { checkbox, select, textInput } from "../shared/widgets.js";

/** @type {[number, string][]} */
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"].map((name, power) => [1024 ** power, name]);

export function group(legend, ...content) {
  const body = h("div", { class: "stack" }, content);
  return h("fieldset", { class: "group" }, h("legend", {}, legend), body);
}

export function columns(...fields) {
  return h("div", { class: "grid" }, fields);
}

/** Returns {element, input}: a checkbox in its label. */
export function option(text, isChecked, value = text) {
  const [input, element] = checkbox(text);
  Object.assign(input, { checked: isChecked, value });
  return { element, input };
}

/** Returns the values of the options that are checked and enabled. */
export function chosen(options) {
  const inputs = options.map(({ input }) => input);
  return inputs.filter((input) => input.checked && !input.disabled).map((input) => input.value);
}

/** An input for a whole number. The browser checks the range before it submits the form. */
export function numberInput(value, attributes = {}) {
  return h("input", { type: "number", min: 1, max: 2 ** 31 - 1, value, ...attributes });
}

/** Returns null for an input that is empty or disabled. */
export function numberOf(input) {
  return input.value && !input.disabled ? input.valueAsNumber : null;
}

/** Shows or hides the field of `control`. A hidden control is not validated. */
export function showField(control, isShown) {
  control.disabled = !isShown;
  control.closest(".field").hidden = !isShown;
}

/** Returns {element, read}: a period with its unit. `read()` returns seconds. */
export function periodField(label, seconds, attributes = {}) {
  const { count, unitS } = inLargestUnit(seconds);
  const period = numberInput(count, { required: true, ...attributes });
  const unit = select(PERIOD_UNITS.map(([each, noun]) => [each, `${noun}s`]), { value: unitS });
  const element = h("div", { class: "with-unit" }, field(label, period), field("Unit", unit));
  return { element, read: () => period.valueAsNumber * unit.value };
}

/** Returns {element, read}: a size with its unit. `bytes` and `read()` are null for no limit. */
export function sizeField(label, bytes, defaultUnitBytes) {
  // The largest unit that divides the size, so that saving it unchanged does not round it.
  const exact = UNITS.findLast(([each]) => bytes && bytes % each === 0);
  const unitBytes = exact?.[0] ?? defaultUnitBytes;
  const value = bytes === null ? "" : bytes / unitBytes;
  const size = textInput({ inputmode: "decimal", placeholder: "No limit", value });
  const unit = select(UNITS, { value: unitBytes });

  function read() {
    const text = size.value.trim();
    if (!text) return null;
    if (!/^\d+(\.\d+)?$/.test(text)) throw new Error(`“${label}” must be a number, such as 100.`);
    const result = Math.round(text * unit.value);
    if (!Number.isSafeInteger(result)) throw new Error(`${text} is too large for “${label}”.`);
    return result;
  }

  const element = h("div", { class: "with-unit" }, field(label, size), field("Unit", unit));
  return { element, read };
}
