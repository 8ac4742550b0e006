/** The keys of the user who is signed in. */

import { ownsKeys } from "../lib/administration.js";
import { session } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { formatTime, visible } from "../lib/format.js";
import { badge, button, emptyState, iconButton, load, notice, pageHeader, table } from "../lib/ui.js";
import { keyStateBadge } from "./identities/cards.js";
import { confirm } from "./identities/dialogs.js";
import { createOwnKey, runOnOwnKeys } from "./keys/own.js";
import { rightsView } from "./shared/rights.js";
import { withCode } from "./shared/widgets.js";

const TITLE = "My keys";
const NO_USER = "This login is not a user. An administrator can create a key for you.";
const TEMPORARY =
  "A key for the AWS CLI or an SDK expires with this sign-in. Such keys are not stored or listed.";

export async function render(container) {
  if (!ownsKeys()) {
    const state = emptyState("key", "Only users have keys of their own", NO_USER);
    fill(container, pageHeader(TITLE), h("div", { class: "card" }, state));
    return;
  }
  const content = h("div", { class: "stack" });
  const refresh = () => load(content, list);
  const run = (dialog, key) => async () => (await dialog(key)) && refresh();

  async function list() {
    const { results, rights, denials } = await runOnOwnKeys("ListAccessKeys");
    const rows = results[0].AccessKeyMetadata.map((key) => ({ ...key, may: rights[key.AccessKeyId] }));
    const denial = denials.IssueAccessKey;
    fill(actions, !denial && create);
    const keys = session.issuer
      ? h("div", { class: "card" }, emptyState("key", "Your keys are temporary", TEMPORARY))
      : table(TITLE, columns(run, denials), rows);
    return [keys, denial && notice("info", withCode(denial))];
  }

  const actions = h("div");
  const create = button("Create key", { icon: "plus", kind: "primary", onclick: run(createOwnKey) });
  const description = "Give each program its own key. No key can do more than you can.";
  fill(container, pageHeader(TITLE, { description, actions }), content);
  await refresh();
}

function columns(run, denials) {
  const actions = (key) => [
    !denials.UpdateAccessKey &&
      iconButton("power", `${switchVerb(key)} ${key.AccessKeyId}`, { onclick: run(switchKey, key) }),
    !denials.DeleteAccessKey &&
      iconButton("trash", `Delete ${key.AccessKeyId}`, { onclick: run(deleteKey, key) }),
  ];
  return [
    { label: "Key", cell: nameCell },
    { label: "May", class: "optional wraps", cell: (key) => rightsView(key.may) },
    { label: "Expires", class: "optional", cell: (key) => formatTime(key.Expiration) || "Never" },
    { label: "Actions", class: "actions", cell: actions },
  ];
}

function nameCell(key) {
  const name = h("b", {}, visible(key.Description ?? "Unnamed key"));
  const state = isInUse(key) ? badge("This login", "accent") : keyStateBadge(key);
  return h(
    "div",
    { class: "two-lines" },
    h("div", { class: "row" }, name, state),
    h("span", { class: "mono muted" }, key.AccessKeyId),
    h("div", { class: "phone-only" }, rightsView(key.may)),
  );
}

function isInUse(key) {
  return key.AccessKeyId === session.access_key;
}

function switchVerb(key) {
  return key.Status === "Active" ? "Disable" : "Enable";
}

function stoppingEffect(key) {
  return isInUse(key)
    ? "You signed in with this key, so this login ends. You need another key to sign in again."
    : "The key stops working at once, with its logins and presigned links.";
}

function switchKey(key) {
  const { AccessKeyId } = key;
  const [Status, effect] =
    key.Status === "Active" ? ["Inactive", stoppingEffect(key)] : ["Active", "The key works again."];
  const submit = () => runOnOwnKeys("UpdateAccessKey", { AccessKeyId, Status });
  return confirm(switchVerb(key), AccessKeyId, effect, submit);
}

function deleteKey(key) {
  const { AccessKeyId } = key;
  const submit = () => runOnOwnKeys("DeleteAccessKey", { AccessKeyId });
  return confirm("Delete", AccessKeyId, `${stoppingEffect(key)} This is permanent.`, submit);
}
