/** The fields that set an access key's name and limits. */

import { h, uniqueId } from "../../lib/dom.js";
import { field } from "../../lib/ui.js";
import { select, textInput } from "../shared/widgets.js";
import { limitWarnings } from "./warnings.js";

export const ACCESS_LEVELS = {
  read: { label: "Read only", hint: "List and download objects." },
  write: { label: "Read and write", hint: "Also upload and delete objects." },
  admin: { label: "Manage buckets", hint: "Also create, configure and delete buckets." },
};

const DAY_S = 86400;
const LIFETIMES = [
  ["", "Never"],
  [3600, "In 1 hour"],
  [DAY_S, "In 1 day"],
  ...[7, 30, 90, 365].map((days) => [days * DAY_S, `In ${days} days`]),
];
const NEW_KEY = { name: "", access: "write", buckets: [], prefixes: [] };

/** Returns the fields that can be changed later, and `read()`, which returns their values. */
export function limitsForm(key = NEW_KEY) {
  const name = textInput({ maxlength: 64, value: key.name, placeholder: "nightly-backup" });
  const access = accessChoice(key.access);
  const buckets = linesInput(key.buckets, "All buckets");
  const prefixes = linesInput(key.prefixes, "All objects");
  const original = prefixes.value;
  const fields = [
    field("Name", name),
    access,
    h(
      "div",
      { class: "grid" },
      field("Buckets", buckets, "One name on each line."),
      field("Prefixes", prefixes, "One on each line, such as reports/."),
    ),
    limitWarnings(buckets, prefixes),
  ];
  const read = () => ({
    name: name.value.trim(),
    access: access.querySelector(":checked").value,
    buckets: bucketNames(buckets.value),
    // An existing prefix may contain a line break, and splitting it would widen the key's access.
    prefixes: prefixes.value === original ? key.prefixes : prefixes.value.match(/[^\n]+/g) ?? [],
  });
  return { fields, read };
}

/** Like `limitsForm`, with the fields that are fixed once the key exists. */
export function newKeyForm(accounts) {
  const limits = limitsForm();
  const account = select(accounts.map((name) => [name, name]));
  const lifetime = select(LIFETIMES);
  const fixed = h("div", { class: "grid" }, field("Account", account), field("Expires", lifetime));
  const read = () => ({
    ...limits.read(),
    account: account.value,
    expires_s: Number(lifetime.value) || undefined,
  });
  return { fields: [limits.fields, fixed], read };
}

/** The admin API accepts any text, so a mistyped name would give a key that can do nothing. */
function bucketNames(text) {
  const names = text.split(/[\s,]+/).filter(Boolean);
  const invalid = names.find((name) => !/^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$/.test(name));
  if (invalid) throw new Error(`No bucket can have the name ${invalid}.`);
  return names;
}

function linesInput(lines, placeholder) {
  const attributes = { rows: 2, spellcheck: "false", autocapitalize: "off" };
  return h("textarea", { ...attributes, placeholder, value: lines.join("\n") });
}

function accessChoice(current) {
  const name = uniqueId();
  const choice = ([value, { label, hint }]) =>
    h(
      "label",
      { class: "choice" },
      h("input", { type: "radio", name, value, checked: value === current }),
      h("span", { class: "two-lines" }, h("b", {}, label), h("span", { class: "hint" }, hint)),
    );
  const choices = h("div", { class: "choices" }, Object.entries(ACCESS_LEVELS).map(choice));
  return h("fieldset", {}, h("legend", {}, "Access"), choices);
}
