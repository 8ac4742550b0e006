/** The card that lists, adds and removes the grants of a user, group or role, and its dialogs. */

import { formDialog, openDialog } from "../../lib/dialog.js";
import { h } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import { sortedByName } from "../../lib/sorting.js";
import { toast } from "../../lib/toast.js";
import { button, card, facts, iconButton, notice, table } from "../../lib/ui.js";
import { grantForm, POLICY_LEVELS } from "../keys/limits-form.js";
import { rightsWithNote } from "../shared/rights.js";
import { confirm } from "./dialogs.js";
import { GROUP } from "./directory.js";
import { muted, policyView } from "./widgets.js";

const TITLE = "Bucket access";
const EDITED = "The inline policy bucket-access was edited by hand.";

/** `grants` is undefined if the policy was edited by hand. */
export function bucketAccessCard(entry, grants) {
  const small = (label, icon, action) =>
    button(label, { icon, kind: "small", onclick: entry.change(action) });
  const actions = [
    grants && small("Add access", "plus", () => addAccess(entry)),
    small("Set bucket access", "edit", () => setAccess(entry, grants)),
  ];
  const content = grants ? grantsTable(entry, grants) : muted(`${EDITED} Change it below.`);
  return card({ title: TITLE, actions }, content);
}

function grantsTable(entry, grants) {
  if (grants.length === 0) return muted("None. Policies can also give access.");
  const levels = (bucket) =>
    grants.filter((grant) => grant.Bucket === bucket).map((grant) => h("div", {}, levelText(grant)));
  const cell = (bucket) => [h("b", {}, bucketText(bucket)), levels(bucket)];
  const remove = (bucket) =>
    iconButton("close", `Remove access to ${bucketText(bucket)}`, {
      onclick: entry.change(() => removeAccess(entry, bucket)),
    });
  const columns = [
    { label: "Bucket", class: "grow", cell },
    { label: "Actions", class: "actions", cell: remove },
  ];
  return table("Grants", columns, sortedByName(new Set(grants.map((grant) => grant.Bucket))));
}

function bucketText(bucket) {
  return bucket === "*" ? "all buckets" : bucket;
}

function levelText({ Access, Prefix }) {
  return [POLICY_LEVELS[Access].label, Prefix && [" under ", visible(Prefix)]];
}

function currentRights({ directory, kind, name }) {
  return ["May now", rightsWithNote(kind.noun, directory.account, name)];
}

function grantDialog(entry, { title, effect, submitLabel, action, allDenial = "" }) {
  const grant = grantForm(POLICY_LEVELS, "read", allDenial);
  const submit = () => entry.run(action, grant.read());
  const content = [facts([currentRights(entry)]), effect, grant.fields];
  return formDialog({ title, kind: "wide", content, submitLabel, submit });
}

async function addAccess(entry) {
  const change = await grantDialog(entry, {
    title: "Add access",
    effect: h("p", {}, "Earlier access stays."),
    submitLabel: "Add",
    action: "Add{}Access",
    allDenial: "Use “Set bucket access” for that.",
  });
  if (change?.Added.length === 0) {
    toast(`${entry.name} already has this access. To lower a level, remove it first.`);
  }
  return change;
}

async function setAccess(entry, grants) {
  const change = await grantDialog(entry, {
    title: "Set bucket access",
    effect: grants
      ? h("p", {}, "This replaces the earlier buckets and prefixes. Other policies stay.")
      : notice("warning", `${EDITED} Saving replaces it, with any Deny in it.`),
    submitLabel: "Save",
    action: "Put{}Access",
  });
  if (change?.Removed.length || change?.ReplacedDocument) showLoss(entry, change);
  return change;
}

async function removeAccess(entry, bucket) {
  const effect = "This applies at once, on every node. Access through other policies stays.";
  const remove = () => entry.run("Remove{}Access", { Buckets: [bucket] });
  const change = await confirm("Remove", `access to ${bucketText(bucket)}`, effect, remove);
  if (change) showLoss(entry, change);
  return change;
}

/** Shows what a change took away, and the access that remains through all policies. */
function showLoss(entry, { Removed, ReplacedDocument }) {
  const line = (grant) => h("div", {}, levelText(grant), ` in ${bucketText(grant.Bucket)}`);
  const lost = ReplacedDocument ? "The policy below" : Removed.map(line);
  const dialog = openDialog({
    title: `Changed the access of ${entry.name}`,
    content: [
      facts([["Took away", lost], currentRights(entry)]),
      entry.kind === GROUP && h("p", {}, "Members keep their own access, and that of other groups."),
      ReplacedDocument && policyView(ReplacedDocument),
    ],
    actions: button("Done", { kind: "primary", onclick: () => dialog.close() }),
  });
}
