/** Small components of the bucket, key and cluster pages. css/pages.css has their styles. */

import { adminDenial } from "../../lib/administration.js";
import { fill, h } from "../../lib/dom.js";
import { emptyState, notice, progressBar } from "../../lib/ui.js";

/** One figure with its label, and an optional detail below it. */
export function stat(label, value, detail) {
  return h(
    "div",
    { class: "stat", role: "group", "aria-label": label },
    h("span", { class: "stat-label" }, label),
    h("span", { class: "stat-value" }, value),
    detail && h("div", { class: "hint" }, detail),
  );
}

/** A bar with `text` and `aside` above it. `share` is between 0 and 1. */
export function meter({ label, text, aside = "", share, tone = "" }) {
  const caption = [text, aside].map((part) => h("span", {}, part));
  return h(
    "div",
    { class: "meter" },
    h("div", { class: "row spread nowrap hint" }, caption),
    progressBar(label, Math.min(share, 1), 1, tone),
  );
}

/** A drop-down list of [value, label] pairs. */
export function select(options, attributes = {}) {
  const option = ([value, label]) => h("option", { value }, label);
  return h("select", attributes, options.map(option));
}

/** A text input for names and ids, which phones must not capitalize or correct. */
export function textInput(attributes = {}) {
  const defaults = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  return h("input", { ...defaults, ...attributes });
}

/** Returns a checkbox and the label that contains it. */
export function checkbox(text) {
  const input = h("input", { type: "checkbox" });
  return [input, h("label", { class: "check" }, input, text)];
}

/** The state of a page whose administrative action the login lacks. */
export function notAllowed(action) {
  const state = emptyState("lock", "This page is for administrators", adminDenial(action));
  return h("div", { class: "card" }, state);
}

/** Runs `action` while `control` is busy, and shows a failure in the element `failure`. */
export async function attempt(control, failure, action) {
  if (control.ariaBusy) return;
  control.ariaBusy = "true";
  await showingFailure(failure, action);
  control.ariaBusy = null;
}

/** Runs `action`, and shows its error in the element `failure` instead of throwing it. */
export async function showingFailure(failure, action) {
  fill(failure);
  try {
    await action();
  } catch (error) {
    if (error.name === "AbortError") return;
    fill(failure, notice("danger", error.code && h("b", {}, `${error.code}: `), error.message));
  }
}

/** Shows the `backquoted` parts of a server's message as code. */
export function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

/** Formats an estimate such as "3 min left", or returns "" if there is none. */
export function timeLeft(seconds) {
  return Number.isFinite(seconds) ? `${duration(seconds)} left` : "";
}

/** Formats a time span in one unit: "3 min". */
export function duration(seconds) {
  const units = [[86400, "d"], [3600, "h"], [60, "min"]];
  const [size, unit] = units.find(([size]) => seconds >= 2 * size) ?? [1, "s"];
  return `${Math.ceil(seconds / size)} ${unit}`;
}
