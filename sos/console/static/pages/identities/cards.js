/**
 * The cards of a user, group, role or policy. Each takes the page's `entry`, which details.js
 * describes.
 */

import { h } from "../../lib/dom.js";
import { formatTime, visible } from "../../lib/format.js";
import { sortedByName } from "../../lib/sorting.js";
import { badge, button, card, iconButton, table } from "../../lib/ui.js";
import { section } from "../settings/section.js";
import { confirm, editPolicy, newPolicy, pick, showKey } from "./dialogs.js";
import { GROUP, POLICY, ROLE, USER } from "./directory.js";
import { muted, pagedTable, policyView } from "./widgets.js";

const AT_ONCE = "The change applies at once, on every node.";

function addButton(entry, label, action) {
  return button(label, { icon: "plus", kind: "small", onclick: entry.change(action) });
}

function removeButton(entry, verb, subject, submit) {
  const onclick = entry.change(() => confirm(verb, subject, AT_ONCE, submit));
  return iconButton(verb === "Delete" ? "trash" : "close", `${verb} ${subject}`, { onclick });
}

/** Lists the names of kind `target` that are linked to the entry, and adds and removes links. */
function linksCard(entry, { title, target, addLabel, fetchPage, add, remove }) {
  const { directory } = entry;
  const unlink = (name) => removeButton(entry, "Remove", name, () => remove(name));
  const columns = [
    { label: target.title, class: "grow", cell: (name) => directory.link(target, name) },
    { label: "Actions", class: "actions", cell: unlink },
  ];
  const actions = addButton(entry, addLabel, () => pick(directory, target, addLabel, add));
  const list = () => pagedTable({ label: title, columns, fetchPage, empty: muted("None.") });
  return card({ title, actions }, section(list));
}

export function attachedCard(entry, policies) {
  return linksCard(entry, {
    title: "Attached policies",
    target: POLICY,
    addLabel: "Attach policy",
    fetchPage: () => ({ rows: sortedByName(policies.map((policy) => policy.PolicyName)) }),
    add: (PolicyArn) => entry.run("Attach{}Policy", { PolicyArn }),
    remove(name) {
      const { PolicyArn } = policies.find((policy) => policy.PolicyName === name);
      return entry.run("Detach{}Policy", { PolicyArn });
    },
  });
}

export function groupsCard(entry, groups) {
  return linksCard(entry, {
    title: "Groups",
    target: GROUP,
    addLabel: "Join group",
    fetchPage: () => ({ rows: sortedByName(groups) }),
    add: (GroupName) => entry.run("AddUserToGroup", { GroupName }),
    remove: (GroupName) => entry.run("RemoveUserFromGroup", { GroupName }),
  });
}

export function membersCard(entry) {
  return linksCard(entry, {
    title: "Members",
    target: USER,
    addLabel: "Add member",
    async fetchPage(Marker) {
      const page = await entry.run("GetGroup", { Marker });
      return { rows: sortedByName(page.Users.map((user) => user.UserName)), marker: page.Marker };
    },
    add: (UserName) => entry.run("AddUserToGroup", { UserName }),
    remove: (UserName) => entry.run("RemoveUserFromGroup", { UserName }),
  });
}

/** The policy bucket-access is folded if `grants` describes it. */
export function inlineCard(entry, policies, grants) {
  async function read(name) {
    const { InlinePolicies } = await entry.run("Describe{}");
    const isNamed = (policy) => policy.PolicyName.toLowerCase() === name.toLowerCase();
    return InlinePolicies.find(isNamed)?.PolicyDocument;
  }

  async function add(policy) {
    if (await read(policy.PolicyName)) throw new Error("An inline policy has this name already.");
    await entry.run("Put{}Policy", policy);
  }

  function item({ PolicyName, PolicyDocument: text }) {
    const save = (PolicyDocument) => entry.run("Put{}Policy", { PolicyName, PolicyDocument });
    const title = `Edit ${PolicyName}`;
    const onclick = entry.change(() => editPolicy(title, () => read(PolicyName), save));
    const controls = [
      iconButton("edit", title, { onclick }),
      removeButton(entry, "Delete", PolicyName, () => entry.run("Delete{}Policy", { PolicyName })),
    ];
    const heading = [h("h3", {}, PolicyName), h("div", {}, controls)];
    const view =
      grants && PolicyName === "bucket-access"
        ? h("details", { class: "raw" }, h("summary", {}, "Show as JSON"), policyView(text))
        : policyView(text);
    return h("div", {}, h("div", { class: "row spread" }, heading), view);
  }

  const actions = addButton(entry, "Add inline policy", () => newPolicy("Add inline policy", add));
  const content = policies.length > 0 ? policies.map(item) : muted("None.");
  return card({ title: "Inline policies", actions }, content);
}

export function keyStateBadge({ Status, Expiration }) {
  const isExpired = Expiration && new Date(Expiration) <= new Date();
  return Status !== "Active" && badge(isExpired ? "Expired" : "Disabled", "danger");
}

export function keysCard(entry, keys) {
  function name(key) {
    const id = h("span", { class: "mono" }, key.AccessKeyId);
    return h("div", { class: "row" }, id, visible(key.Description ?? ""), keyStateBadge(key));
  }

  function controls({ AccessKeyId, Status: current }) {
    const [verb, Status] = current === "Active" ? ["Disable", "Inactive"] : ["Enable", "Active"];
    const onclick = entry.change(() => entry.run("UpdateAccessKey", { AccessKeyId, Status }));
    const remove = () => entry.run("DeleteAccessKey", { AccessKeyId });
    return [
      button(verb, { kind: "ghost small", "aria-label": `${verb} ${AccessKeyId}`, onclick }),
      removeButton(entry, "Delete", AccessKeyId, remove),
    ];
  }

  const columns = [
    { label: "Access key", class: "grow", cell: name },
    { label: "Created", class: "optional", cell: (key) => formatTime(key.CreateDate) },
    { label: "Expires", class: "optional", cell: (key) => formatTime(key.Expiration) || "Never" },
    { label: "Actions", class: "actions", cell: controls },
  ];
  const actions = addButton(entry, "Create key", () => entry.run("IssueAccessKey").then(showKey));
  const content = keys.length > 0 ? table("Access keys", columns, keys) : muted("None.");
  return card({ title: "Access keys", actions }, content);
}

/** Shows the document that `read()` resolves to. With `save`, the document can be edited. */
export function documentCard(entry, title, read, save) {
  const onclick = entry.change(() => editPolicy(`Edit ${title.toLowerCase()}`, read, save));
  const actions = save && button("Edit", { icon: "edit", kind: "small", onclick });
  return card({ title, actions }, section(() => read().then(policyView)));
}

export function attachmentsCard(entry) {
  async function fetchPage(Marker) {
    const page = await entry.run("ListEntitiesForPolicy", { Marker });
    const rowsOf = (kind) =>
      sortedByName(page[`Policy${kind.plural}`].map((row) => row[kind.nameField])).map((name) => [kind, name]);
    return { rows: [USER, GROUP, ROLE].flatMap(rowsOf), marker: page.Marker };
  }

  const columns = [
    { label: "Name", class: "grow", cell: ([kind, name]) => entry.directory.link(kind, name) },
    { label: "Kind", cell: ([kind]) => kind.title },
  ];
  const label = "Attached to";
  const list = () => pagedTable({ label, columns, fetchPage, empty: muted("Nothing.") });
  return card({ title: label }, section(list));
}
