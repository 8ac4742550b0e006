/** The list of access keys. */

import { session } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { formatTime, visible } from "../lib/format.js";
import { badge, button, iconButton, load, notice, pageHeader } from "../lib/ui.js";
import { createKey, limitKey, revokeKey, rotateKey } from "./keys/dialogs.js";
import { ACCESS_LEVELS } from "./keys/limits-form.js";
import { filteredTable } from "./shared/filtered-table.js";
import { listKeys } from "./shared/listing.js";
import { rootOnly, withCode } from "./shared/widgets.js";

const ONLY_ROOT =
  "There is only the root key so far. Give each application a key of its own, with only the " +
  "access that it needs. `sos key rotate-root` replaces the root key.";

export async function render(container, _params, signal) {
  if (!session.is_root) {
    fill(container, pageHeader("Keys"), rootOnly("list, create and revoke access keys"));
    return;
  }
  const content = h("div", { class: "stack" });
  const refresh = () => load(content, list);
  const run = (dialog, key) => async () => (await dialog(key)) && refresh();

  async function list() {
    const rank = (key) => (!isActive(key) ? 2 : key.root ? 0 : 1);
    const rows = await listKeys(signal);
    rows.sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
    const searchText = (key) =>
      [key.name, key.user, key.access_key, key.account, ...key.buckets].join(" ");
    return [
      filteredTable({ noun: "keys", columns: columns(run), rows, searchText }),
      rows.every((key) => key.root) && notice("info", withCode(ONLY_ROOT)),
    ];
  }

  const actions = button("Create key", { icon: "plus", kind: "primary", onclick: run(createKey) });
  const description = "Access keys sign S3 requests, and sign in to this console.";
  fill(container, pageHeader("Keys", { description, actions }), content);
  await refresh();
}

function isActive(key) {
  return key.enabled && !key.is_expired;
}

function columns(run) {
  const action = (key, iconName, verb, dialog) =>
    iconButton(iconName, `${verb} ${key.access_key}`, { title: verb, onclick: run(dialog, key) });
  const actions = (key) =>
    !key.root && [
      isActive(key) && action(key, "edit", "Limit", limitKey),
      isActive(key) && !("user" in key) && action(key, "refresh", "Rotate", rotateKey),
      key.enabled && action(key, "trash", "Revoke", revokeKey),
    ];
  const expires = (key) => formatTime(key.expires) || h("span", { class: "muted" }, "Never");
  return [
    { label: "Key", cell: nameCell },
    { label: "Access", class: "optional wraps", cell: accessCell },
    { label: "Account", class: "optional secondary", cell: (key) => key.account ?? "root" },
    { label: "Expires", class: "optional", cell: expires },
    { label: "Actions", class: "actions", cell: actions },
  ];
}

function nameCell(key) {
  const name = key.root ? "Root key" : visible(key.name) || "Unnamed key";
  const state = !key.enabled ? badge("Revoked", "danger") : key.is_expired && badge("Expired");
  const inactive = key.active === false && badge("Inactive");
  return h(
    "div",
    { class: "two-lines" },
    h("div", { class: "row" }, h("b", {}, name), state || inactive),
    h("span", { class: "mono muted" }, key.access_key),
    h("div", { class: "phone-only" }, accessCell(key)),
    key.expires && h("div", { class: "phone-only hint" }, `Until ${formatTime(key.expires)}`),
  );
}

function accessCell(key) {
  const level = key.root ? "Manage the cluster" : ACCESS_LEVELS[key.access].label;
  const policies = key.user ? `Policies of ${visible(key.user)}` : key.has_policy && "Its policy";
  const scope = [
    policies ? `At most: ${level}` : "",
    key.buckets.length > 0 ? `in ${key.buckets.join(", ")}` : "in all buckets",
    key.prefixes.length > 0 ? `below ${key.prefixes.map(visible).join(", ")}` : "",
  ];
  return h(
    "div",
    { class: "two-lines" },
    h("span", {}, policies || level),
    !key.root && h("span", { class: "hint" }, scope.join(" ").trim()),
  );
}
