/** The fields that set what a key or a user may do. */

import { h, uniqueId } from "../../lib/dom.js";
import { field } from "../../lib/ui.js";
import { select, textInput } from "../shared/widgets.js";
import { limitWarnings } from "./warnings.js";

/** The levels for which the node writes a policy. None can destroy history. */
export const POLICY_LEVELS = {
  read: { label: "Read only", hint: "List and download objects." },
  write: { label: "Read and write", hint: "Also upload, delete and restore. Cannot destroy history." },
  deploy: { label: "Deploy a website", hint: "Upload, take snapshots and switch a public site." },
};
/** The levels of `sos key limit`. */
export const ACCESS_LEVELS = {
  read: POLICY_LEVELS.read,
  write: { label: "Write and purge", hint: "Can also delete old versions permanently." },
  admin: { label: "Manage buckets", hint: "Can also delete buckets, snapshots and history." },
};
const NEW_KEY_LEVELS = {
  read: ACCESS_LEVELS.read,
  application: { ...POLICY_LEVELS.write, hint: `${POLICY_LEVELS.write.hint} Gets a user of its own.` },
  write: ACCESS_LEVELS.write,
  admin: ACCESS_LEVELS.admin,
};

const DAY_S = 86400;
const LIFETIMES = [
  ["", "Never"],
  [3600, "In 1 hour"],
  [DAY_S, "In 1 day"],
  ...[7, 30, 90, 365].map((days) => [days * DAY_S, `In ${days} days`]),
];
const NEW_KEY = { name: "", access: "application", buckets: [], prefixes: [] };

/** Returns the fields that can be changed later, and `read()`, which returns their values. */
export function limitsForm(key, levels = ACCESS_LEVELS) {
  const name = textInput({ maxlength: 64, value: key.name, placeholder: "nightly-backup" });
  const access = accessChoice(levels, key.access);
  const scope = scopeForm(key);
  const read = () => ({ name: name.value.trim(), access: chosenIn(access), ...scope.read() });
  return { fields: [field("Name", name), access, scope.fields], read };
}

/**
 * A choice among `levels`. Only POLICY_LEVELS have buckets and prefixes: for these, `read()` returns
 * the arguments of PutUserAccess, and otherwise null.
 */
export function grantForm(levels, current) {
  const access = accessChoice(levels, current);
  const scope = scopeForm(NEW_KEY);
  const details = h("div", { class: "stack" }, scope.fields);
  const level = () => chosenIn(access);

  function update() {
    details.hidden = !(level() in POLICY_LEVELS);
  }

  function read() {
    if (details.hidden) return null;
    const { buckets, prefixes } = scope.read();
    return { Access: level(), Buckets: buckets, Prefixes: prefixes };
  }

  access.addEventListener("change", update);
  update();
  return { fields: [access, details], buckets: scope.buckets, level, read };
}

/** The value is a number of seconds, or empty. */
export function lifetimeChoice() {
  return select(LIFETIMES);
}

function scopeForm(key) {
  const buckets = linesInput(key.buckets, "All buckets");
  const prefixes = linesInput(key.prefixes, "All objects");
  const original = prefixes.value;
  const fields = [
    h(
      "div",
      { class: "grid" },
      field("Buckets", buckets, "One name on each line."),
      field("Prefixes", prefixes, "One on each line, such as reports/."),
    ),
    limitWarnings(buckets, prefixes),
  ];
  const read = () => ({
    buckets: bucketNames(buckets.value),
    // An existing prefix may contain a line break, and splitting it would widen the key's access.
    prefixes: prefixes.value === original ? key.prefixes : prefixes.value.match(/[^\n]+/g) ?? [],
  });
  return { fields, buckets, read };
}

/** Like `limitsForm`, with the fields that are fixed once the key exists. */
export function newKeyForm(accounts) {
  const limits = limitsForm(NEW_KEY, NEW_KEY_LEVELS);
  const account = select(accounts.map((name) => [name, name]));
  const lifetime = lifetimeChoice();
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

function chosenIn(choice) {
  return choice.querySelector(":checked").value;
}

function accessChoice(levels, current) {
  const name = uniqueId();
  const choice = ([value, { label, hint }]) =>
    h(
      "label",
      { class: "choice" },
      h("input", { type: "radio", name, value, checked: value === current }),
      h("span", { class: "two-lines" }, h("b", {}, label), h("span", { class: "hint" }, hint)),
    );
  const choices = h("div", { class: "choices" }, Object.entries(levels).map(choice));
  return h("fieldset", {}, h("legend", {}, "Access"), choices);
}
