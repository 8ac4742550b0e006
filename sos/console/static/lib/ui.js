/** The components that every page uses. css/components.css has their styles. */

import { bucketLabels, recentRow } from "./bucket-labels.js";
import { fill, h, uniqueId } from "./dom.js";
import { icon } from "./icons.js";
import { bucketHref } from "./router.js";
import { toast } from "./toast.js";

/**
 * A button, or a link if it has `href`. `kind` is "primary", "danger" or "ghost", and "small".
 * @type {(label: any, options?: Record<string, any>) => any}
 */
export function button(label, { icon: name, kind = "", ...attributes } = {}) {
  const [tag, type] = attributes.href ? ["a", null] : ["button", "button"];
  return h(tag, { type, class: `button ${kind}`, ...attributes }, name && icon(name), label);
}

/** A button that shows only an icon. */
export function iconButton(name, label, attributes = {}) {
  const defaults = { icon: name, kind: "ghost square", "aria-label": label, title: label };
  return button(null, { ...defaults, ...attributes });
}

/** A short label. `tone` is "ok", "warning", "danger" or "accent". */
export function badge(text, tone = "") {
  return h("span", { class: `badge ${tone}` }, text);
}

/** A message in the flow of the page. `tone` is "info", "ok", "warning" or "danger". */
export function notice(tone, ...content) {
  const name = { info: "info", ok: "check" }[tone] ?? "alert";
  const role = tone === "danger" ? "alert" : null;
  return h("div", { class: `notice ${tone}`, role }, icon(name), h("div", {}, content));
}

/** A form control with its label and an optional hint. */
export function field(label, control, hint) {
  control.id ||= uniqueId();
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { for: control.id }, label),
    control,
    hint && h("p", { class: "hint", id: `${control.id}-hint` }, hint),
  );
}

/** A read-only value with a button that copies it. */
export function copyField(label, value) {
  const input = h("input", { id: uniqueId(), class: "mono", readonly: true, value });
  const onclick = async () => {
    input.select();
    try {
      await navigator.clipboard.writeText(value);
      toast("Copied to the clipboard.");
    } catch {
      toast("The browser denied access to the clipboard. Copy the selected text.", "danger");
    }
  };
  return h(
    "div",
    { class: "field" },
    h("label", { for: input.id }, label),
    h("div", { class: "row nowrap" }, input, button("Copy", { icon: "copy", onclick })),
  );
}

/** A progress or usage bar. `tone` is "warning" or "danger". */
export function progressBar(label, value, max, tone = "") {
  return h("progress", { class: tone, "aria-label": label, max: max || 1, value });
}

/** A list of [term, value] pairs. Pairs without a value are left out. */
export function facts(pairs) {
  const item = ([term, value]) => [h("dt", {}, term), h("dd", {}, value)];
  return h("dl", { class: "facts" }, pairs.filter(([, value]) => value || value === 0).map(item));
}

/**
 * A titled panel. Pass `{title, description, actions}` and the content.
 * @param {{title: string, description?: any, actions?: any}} header
 */
export function card({ title, description, actions }, ...content) {
  const text = h("div", {}, h("h2", {}, title), description && h("p", {}, description));
  return h(
    "section",
    { class: "card", "aria-label": title },
    h("header", { class: "card-header" }, text, actions && h("div", { class: "row" }, actions)),
    h("div", { class: "card-body stack" }, content),
  );
}

/**
 * The heading of a page, which also names the browser tab.
 * @type {(title: string, options?: {description?: any, actions?: any, labels?: any}) => HTMLElement}
 */
export function pageHeader(title, { description, actions, labels } = {}) {
  document.title = `${title} · SOS`;
  const heading = h("div", { class: "row" }, h("h1", {}, title), labels);
  return h(
    "header",
    { class: "page-header" },
    h("div", {}, heading, description && h("p", {}, description)),
    actions && h("div", { class: "row" }, actions),
  );
}

/** The heading and tabs of a bucket's pages. `current` is the page in the route. */
export function bucketHeader(bucket, current, actions) {
  const tab = (page, label) =>
    h("a", { href: bucketHref(bucket, page), "aria-current": page === current && "page" }, label);
  const labels = ["Objects", "Usage", "Snapshots", "Settings"];
  const tabs = labels.map((label) => tab(label.toLowerCase(), label));
  // Only a login that may list the whole bucket gets its size.
  recentRow(bucket).then(({ bytes }) => {
    tabs[labels.indexOf("Usage")].hidden = !Number.isFinite(bytes) && current !== "usage";
  });
  return h(
    "div",
    {},
    h("a", { class: "back", href: "#/buckets" }, icon("chevron-left"), "All buckets"),
    pageHeader(bucket, { actions, labels: bucketLabels(bucket) }),
    h("nav", { class: "tabs", "aria-label": "Bucket" }, tabs),
  );
}

/**
 * A table. A column is {label, cell(row), class}. The classes are "number" (right-aligned),
 * "optional" (hidden at phone width), "grow" (takes the spare width) and "actions".
 */
export function table(label, columns, rows) {
  const heading = (column) =>
    h("th", { scope: "col", class: column.class, "aria-sort": column.direction }, h("span", {}, column.label));
  const line = (row) =>
    h("tr", {}, columns.map((column) => h("td", { class: column.class }, column.cell(row))));
  const head = h("thead", {}, h("tr", {}, columns.map(heading)));
  const body = h("tbody", {}, rows.map(line));
  return h("div", { class: "table-frame" }, h("table", { "aria-label": label }, head, body));
}

export function loadingState(text = "Loading…") {
  return h("div", { class: "state loading", role: "status" }, h("i", { class: "spinner" }), text);
}

export function emptyState(iconName, title, text, ...actions) {
  return h(
    "div",
    { class: "state" },
    h("div", { class: "state-icon" }, icon(iconName)),
    h("h2", {}, title),
    text && h("p", {}, text),
    actions.length > 0 && h("div", { class: "row" }, actions),
  );
}

export function errorState(error, retry) {
  const isDenied = error.status === 403;
  const title = isDenied ? "You have no access" : "This could not be loaded";
  const actions = retry ? [button("Try again", { icon: "refresh", onclick: retry })] : [];
  const state = emptyState(isDenied ? "lock" : "alert", title, error.message, ...actions);
  state.classList.add("failed");
  state.setAttribute("role", "alert");
  return state;
}

/** Fills `container` with what `produce()` resolves to, showing the loading and error states. */
export async function load(container, produce) {
  fill(container, loadingState());
  try {
    fill(container, await produce());
  } catch (error) {
    if (error.name === "AbortError") return;
    fill(container, errorState(error, () => load(container, produce)));
  }
}
