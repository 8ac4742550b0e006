/**
 * The page of one user, group, role or policy. Its cards share an `entry`, which has `directory`,
 * `kind`, `name`, and the functions `run` and `change`.
 */

import { fill, h, keepingFocus } from "../../lib/dom.js";
import { formatTime, visible } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { navigate } from "../../lib/router.js";
import { toast } from "../../lib/toast.js";
import { badge, button, card, facts, load, pageHeader } from "../../lib/ui.js";
import { rightsWithNote } from "../shared/rights.js";
import { duration } from "../shared/widgets.js";
import { bucketAccessCard } from "./bucket-access.js";
import * as cards from "./cards.js";
import { confirm } from "./dialogs.js";
import { GROUP, isBuiltIn, POLICY, ROLE, USER } from "./directory.js";
import { explainCard } from "./explain.js";
import { endUserSessionsButton } from "./sessions.js";

const DELETION_EFFECTS = {
  User: "Its keys, sessions and inline policies end with it.",
  Group: "Its policies stop applying to its members, including their Deny statements.",
  Role: "Its sessions and inline policies end with it.",
  Policy: "It stops applying wherever it is attached, including its Deny statements.",
};

export async function renderDetails(container, directory, kind, name) {
  const entry = { directory, kind, name, run, change };
  const content = h("div", { class: "stack" });
  const produce = () => (kind === POLICY ? policyPage(entry) : identityPage(entry));

  /** Runs an action on this entry. `template` is like "Attach{}Policy". */
  function run(template, values) {
    const nameField = kind === POLICY ? "PolicyArn" : kind.nameField;
    return directory.run(template.replace("{}", kind.title), { [nameField]: name, ...values });
  }

  /** Returns a click handler that runs `action`, and then redraws unless it resolves to null. */
  function change(action) {
    return async ({ currentTarget: control }) => {
      if (control.ariaBusy) return;
      control.ariaBusy = "true";
      try {
        if ((await action()) === null) return;
        const page = await produce();
        keepingFocus(content, () => fill(content, page));
      } catch (error) {
        toast(error.message, "danger");
      } finally {
        control.ariaBusy = null;
      }
    };
  }

  const back = [icon("chevron-left"), `All ${kind.path}`];
  const link = h("a", { class: "back", href: directory.href(kind) }, back);
  fill(container, h("div", {}, link, content));
  await load(content, produce);
}

export function stateBadge(kind, row) {
  if (kind === POLICY) return isBuiltIn(row) && badge("Built-in", "accent");
  return !row.Enabled && badge("Disabled", "danger");
}

async function identityPage(entry) {
  const { kind, run } = entry;
  const details = await run("Describe{}");
  const identity = details[kind.title];
  const readTrust = async () => (await run("GetRole")).Role.AssumeRolePolicyDocument;
  const saveTrust = (PolicyDocument) => run("UpdateAssumeRolePolicy", { PolicyDocument });
  return [
    summary(entry, identity, [
      kind === USER && endUserSessionsButton(entry),
      statusButton(entry, identity.Enabled),
      deleteButton(entry),
    ]),
    bucketAccessCard(entry, details.Grants),
    kind === USER && cards.keysCard(entry, details.AccessKeys),
    kind === ROLE && cards.documentCard(entry, "Trust policy", readTrust, saveTrust),
    h(
      "div",
      { class: "grid wide-columns" },
      cards.attachedCard(entry, details.AttachedPolicies),
      kind === USER && cards.groupsCard(entry, details.Groups),
    ),
    cards.inlineCard(entry, details.InlinePolicies, details.Grants),
    kind === GROUP ? cards.membersCard(entry) : explainCard(entry),
  ];
}

async function policyPage(entry) {
  const { Policy: policy } = await entry.run("GetPolicy");
  const isEditable = !isBuiltIn(policy);
  const save = (PolicyDocument) =>
    entry.directory.run("PutPolicy", { PolicyName: policy.PolicyName, PolicyDocument });

  async function read() {
    const VersionId = (await entry.run("GetPolicy")).Policy.DefaultVersionId;
    return (await entry.run("GetPolicyVersion", { VersionId })).PolicyVersion.Document;
  }

  return [
    summary(entry, policy, isEditable && deleteButton(entry)),
    cards.documentCard(entry, "Policy", read, isEditable && save),
    cards.attachmentsCard(entry),
  ];
}

function summary({ directory, kind }, row, actions) {
  const pairs = [
    ["State", stateBadge(kind, row)],
    ["May", kind !== POLICY && rightsWithNote(kind.noun, directory.account, row[kind.nameField])],
    ["ARN", h("span", { class: "mono" }, row.Arn)],
    ["Account", directory.account],
    ["Description", visible(row.Description ?? "")],
    ["Created", !isBuiltIn(row) && formatTime(row.CreateDate)],
    ["Longest session", row.MaxSessionDuration && duration(row.MaxSessionDuration)],
    ["Tags", row.Tags?.map((tag) => visible(`${tag.Key}=${tag.Value}`)).join(", ")],
  ];
  return [pageHeader(row[kind.nameField], { actions }), card({ title: "Summary" }, facts(pairs))];
}

function statusButton({ kind, name, run, change }, isEnabled) {
  const toggle = () => run("Set{}Status", { Enabled: !isEnabled });
  const loss = kind === GROUP ? DELETION_EFFECTS.Group : "Its credentials stop working at once.";
  const effect = `${loss} You can enable it again.`;
  const onclick = change(isEnabled ? () => confirm("Disable", name, effect, toggle) : toggle);
  return button(isEnabled ? "Disable" : "Enable", { icon: "power", onclick });
}

function deleteButton({ directory, kind, name, run }) {
  async function onclick() {
    const effect = `${DELETION_EFFECTS[kind.title]} This is permanent.`;
    if (!(await confirm("Delete", name, effect, () => run("Purge{}")))) return;
    toast(`Deleted ${name}.`);
    navigate(directory.href(kind));
  }
  return button(`Delete ${kind.noun}`, { icon: "trash", onclick });
}
