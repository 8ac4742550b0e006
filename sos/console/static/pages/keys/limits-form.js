/** The fields that set what a key or a user may do. */

import { h } from "../../lib/dom.js";
import { field } from "../../lib/ui.js";
import { radioGroup } from "../shared/radio-group.js";
import { select, textInput } from "../shared/widgets.js";
import { BucketPicker } from "./bucket-picker.js";
import { limitWarnings } from "./warnings.js";

/** The levels for which the node writes a policy. None can destroy history. */
export const POLICY_LEVELS = {
  read: { label: "Read only", hint: "List and download objects." },
  write: { label: "Read and write", hint: "Also upload and delete. Cannot destroy history." },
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
const OBJECT_CHOICES = {
  all: { label: "All objects", hint: "Everything in these buckets." },
  some: { label: "Only some folders", hint: "Keys that start with a prefix." },
};

/** Returns the fields that can be changed later, and `read()`, which returns their values. */
export function limitsForm(key, levels = ACCESS_LEVELS) {
  const name = textInput({ maxlength: 64, value: key.name, placeholder: "nightly-backup" });
  const access = radioGroup("Access", levels, key.access);
  const scope = scopeForm(key, { isAll: key !== NEW_KEY && key.buckets.length === 0 });
  const read = () => ({ name: name.value.trim(), access: access.value(), ...scope.read() });
  return { fields: [field("Name", name), access.element, scope.fields], read };
}

/**
 * A choice among `levels`. Only POLICY_LEVELS have buckets and prefixes: for these, `read()` returns
 * the arguments of PutUserAccess, and otherwise null. `allDenial` rules out "All buckets".
 */
export function grantForm(levels, current, allDenial = "") {
  const access = radioGroup("Access", levels, current);
  const scope = scopeForm(NEW_KEY, { allDenial });
  const details = h("div", { class: "stack" }, scope.fields);
  const level = access.value;

  function update() {
    details.hidden = !(level() in POLICY_LEVELS);
  }

  function read() {
    if (details.hidden) return null;
    const { buckets, prefixes } = scope.read();
    return { Access: level(), Buckets: buckets, Prefixes: prefixes };
  }

  access.element.addEventListener("change", update);
  update();
  return { fields: [access.element, details], level, read };
}

/** The value is a number of seconds, or empty. */
export function lifetimeChoice() {
  return select(LIFETIMES);
}

function scopeForm(key, pickerOptions) {
  const buckets = new BucketPicker({ names: key.buckets, ...pickerOptions });
  const attributes = { rows: 2, spellcheck: "false", autocapitalize: "off" };
  const area = h("textarea", { ...attributes, value: key.prefixes.join("\n") });
  const original = area.value;
  const some = field("Prefixes", area, "One on each line, such as reports/.");
  const objects = radioGroup("Objects", OBJECT_CHOICES, key.prefixes.length > 0 ? "some" : "all", { some });

  function prefixes() {
    if (objects.value() === "all") return [];
    // An existing prefix may contain a line break, and splitting it would widen the key's access.
    return area.value === original ? key.prefixes : area.value.match(/[^\n]+/g) ?? [];
  }

  function read() {
    const scope = { buckets: buckets.read(), prefixes: prefixes() };
    if (objects.value() === "some" && scope.prefixes.length === 0) {
      throw new Error("Name at least one prefix, or choose “All objects”.");
    }
    return scope;
  }

  const fields = h("div", { class: "stack" }, buckets.element, objects.element);
  fields.append(limitWarnings(fields, () => buckets.missingNames(), prefixes));
  return { fields, read };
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
