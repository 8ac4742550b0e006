/** The list of access keys. */

import { ADMIN, administers } from "../lib/administration.js";
import { fill, h } from "../lib/dom.js";
import { formatTime, plural, visible } from "../lib/format.js";
import { compareNames } from "../lib/sorting.js";
import { badge, button, iconButton, load, notice, pageHeader } from "../lib/ui.js";
import { Directory, USER } from "./identities/directory.js";
import { createKey, limitKey, revokeKey, rotateKey } from "./keys/dialogs.js";
import { ACCESS_LEVELS } from "./keys/limits-form.js";
import { hasLimits, isReplaceable } from "./keys/requests.js";
import { filteredTable } from "./shared/filtered-table.js";
import { listKeys } from "./shared/listing.js";
import { rightsCells } from "./shared/rights.js";
import { notAllowed, withCode } from "./shared/widgets.js";

const DAY_MS = 86_400_000;
const ONLY_ROOT =
  "There is only the root key so far. Give each application a key of its own, with only the " +
  "access that it needs. `sos key rotate-root` replaces the root key.";

export async function render(container, _params, signal) {
  if (!administers(ADMIN.identities)) {
    fill(container, pageHeader("Keys"), notAllowed(ADMIN.identities));
    return;
  }
  const content = h("div", { class: "stack" });
  const refresh = () => load(content, list);
  const run = (dialog, key) => async () => (await dialog(key)) && refresh();

  async function list() {
    const rank = (key) => (!isActive(key) ? 2 : key.root ? 0 : 1);
    const title = (key) => key.name || key.user || "";
    const rows = await listKeys(signal);
    rows.sort((a, b) => rank(a) - rank(b) || compareNames(title(a), title(b)));
    const searchText = (key) =>
      [key.name, key.user, key.access_key, key.account, key.creator, ...key.buckets].join(" ");
    const note = h("p", { class: "hint" });
    return [
      filteredTable({ noun: "keys", columns: columns(run, note), rows, searchText }),
      note,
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

function columns(run, note) {
  const rightsOf = rightsCells("key", undefined, (text) => fill(note, text));
  const action = (key, iconName, verb, dialog) =>
    iconButton(iconName, `${verb} ${key.access_key}`, { title: verb, onclick: run(dialog, key) });
  const actions = (key) =>
    !key.root && [
      isActive(key) && action(key, "edit", "Limit", limitKey),
      isActive(key) && isReplaceable(key) && action(key, "refresh", "Rotate", rotateKey),
      key.enabled && action(key, "trash", "Revoke", revokeKey),
    ];
  const expires = (key) =>
    key.enabled && (formatTime(key.expires) || h("span", { class: "muted" }, "Never"));
  return [
    { label: "Key", cell: (key) => nameCell(key, rightsOf) },
    { label: "May", class: "optional wraps", cell: (key) => accessCell(key, rightsOf) },
    { label: "Account", class: "optional secondary", cell: (key) => key.account ?? "root" },
    { label: "Created", class: "optional", cell: originCell },
    { label: "Expires", class: "optional", cell: expires },
    { label: "Actions", class: "actions", cell: actions },
  ];
}

function nameCell(key, rightsOf) {
  const name = key.root ? "Root key" : visible(key.name);
  const owner = key.user && userLink(key);
  const state = !key.enabled ? badge("Revoked", "danger") : key.is_expired && badge("Expired");
  const inactive = key.active === false && badge("Inactive");
  return h(
    "div",
    { class: "two-lines" },
    h("div", { class: "row" }, h("b", {}, name || owner || "Unnamed key"), name && owner, state || inactive),
    h("span", { class: "mono muted" }, key.access_key),
    h("div", { class: "phone-only" }, accessCell(key, rightsOf)),
    h("div", { class: "phone-only hint" }, originCell(key)),
    key.enabled && key.expires && h("div", { class: "phone-only hint" }, `Until ${formatTime(key.expires)}`),
  );
}

function originCell({ created, creator }) {
  const days = Math.floor((Date.now() - Date.parse(created)) / DAY_MS);
  const age = days < 1 ? "Under a day ago" : `${plural(days, "day")} ago`;
  return h(
    "div",
    { class: "two-lines" },
    created && h("span", { title: formatTime(created) }, age),
    creator && h("span", { class: "hint" }, `by ${visible(creator)}`),
  );
}

function userLink({ user, account = "root" }) {
  return h("span", {}, "User ", new Directory(account).link(USER, user));
}

function accessCell(key, rightsOf) {
  if (key.root && key.enabled) return "everything";
  const limits = [
    `Limit: ${ACCESS_LEVELS[key.access].label}`,
    key.buckets.length > 0 ? `in ${key.buckets.join(", ")}` : "in all buckets",
    key.prefixes.length > 0 ? `below ${key.prefixes.map(visible).join(", ")}` : "",
  ];
  return h(
    "div",
    { class: "two-lines" },
    rightsOf(key.access_key),
    hasLimits(key) && h("span", { class: "hint" }, limits.join(" ").trim()),
  );
}
