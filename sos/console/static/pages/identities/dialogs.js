/** The dialogs of the identity pages. Each resolves to null if the user cancels. */

import { formDialog } from "../../lib/dialog.js";
import { h } from "../../lib/dom.js";
import { toast } from "../../lib/toast.js";
import { field } from "../../lib/ui.js";
import { showSecret } from "../keys/dialogs.js";
import { grantForm, POLICY_LEVELS } from "../keys/limits-form.js";
import { pairOf } from "../keys/requests.js";
import { checkbox, textInput } from "../shared/widgets.js";
import { POLICY, ROLE, USER } from "./directory.js";
import { namePicker, policyEditor } from "./widgets.js";

const EXAMPLE_POLICY = allowing({
  Action: ["s3:GetObject", "s3:ListBucket"],
  Resource: ["arn:aws:s3:::my-bucket", "arn:aws:s3:::my-bucket/*"],
});
const EXAMPLE_TRUST = allowing({ Principal: { AWS: "ARN OF A USER" }, Action: "sts:AssumeRole" });
// A stored policy may have the same name, so only the ARN is certain to mean the built-in one.
const ADMINISTRATOR_ARN = "arn:aws:iam::aws:policy/SOSAdministrator";
const OWN_KEYS_ARN = "arn:aws:iam::aws:policy/SOSOwnKeysAccess";

/** Only the root account has administrators. */
function levelsIn({ account }, kind) {
  const none = { label: "None yet", hint: "Only what its policies allow." };
  const administrator = { label: "Administrator", hint: "Manage users, keys, data and mirrors." };
  return { ...POLICY_LEVELS, ...(account === "root" && kind !== ROLE && { administrator }), none };
}

function allowing(statement) {
  return JSON.stringify({ Version: "2012-10-17", Statement: [{ Effect: "Allow", ...statement }] });
}

/** Creates a user, group or role with its first rights and key, or creates a policy. */
export async function create(directory, kind) {
  if (kind === POLICY) return newPolicy("Create policy", (v) => directory.run("CreatePolicy", v));
  const name = textInput({ required: true });
  const [policy, suggestions] = namePicker(directory, POLICY);
  const grant = grantForm(levelsIn(directory, kind), "none");
  const trust = policyEditor(EXAMPLE_TRUST);
  const [wantsKey, keyLabel] = checkbox("Create an access key");
  wantsKey.checked = kind === USER;
  const [ownsKeys, ownKeysLabel] = checkbox("Manages their own keys (for a person)");
  const results = await formDialog({
    title: `Create ${kind.noun}`,
    kind: "wide",
    content: [
      field("Name", name, "Letters, digits and + = , . @ _ -"),
      grant.fields,
      field("Policy", policy, "Optional, such as read-only. Its rights are added."),
      suggestions,
      kind === USER && keyLabel,
      kind === USER && ownKeysLabel,
      kind === ROLE && field("Trust policy", trust, "Says who may assume the role."),
    ],
    submitLabel: "Create",
    async submit() {
      const named = { [kind.nameField]: name.value.trim() };
      const AssumeRolePolicyDocument = kind === ROLE ? trust.value : undefined;
      const access = grant.read();
      const policies = [policy.value.trim(), grant.level() === "administrator" && ADMINISTRATOR_ARN];
      if (ownsKeys.checked) policies.push(OWN_KEYS_ARN);
      const actions = [[`Create${kind.title}`, { ...named, AssumeRolePolicyDocument }]];
      if (access) actions.push([`Put${kind.title}Access`, { ...named, ...access }]);
      for (const PolicyArn of policies.filter(Boolean)) {
        actions.push([`Attach${kind.title}Policy`, { ...named, PolicyArn }]);
      }
      if (wantsKey.checked) actions.push(["IssueAccessKey", named]);
      const created = await directory.runAll(actions);
      toast(`Created ${name.value.trim()}.`);
      return created;
    },
  });
  if (results && wantsKey.checked) showKey(results.at(-1));
  return results;
}

export function showKey(result) {
  showSecret(pairOf(result));
}

/** Asks for a name and a document, and calls `save({PolicyName, PolicyDocument})`. */
export function newPolicy(title, save) {
  const name = textInput({ required: true });
  const editor = policyEditor(EXAMPLE_POLICY);
  return formDialog({
    title,
    kind: "wide",
    content: [field("Name", name), field("Document", editor)],
    submitLabel: "Create",
    submit: () => save({ PolicyName: name.value.trim(), PolicyDocument: editor.value }),
  });
}

/** Edits the document that `read()` resolves to, and warns before it replaces a newer one. */
export async function editPolicy(title, read, save) {
  let stored = await read();
  const editor = policyEditor(stored ?? EXAMPLE_POLICY);
  return formDialog({
    title,
    kind: "wide",
    content: field("Document", editor, "Changes apply at once, on every node."),
    submitLabel: "Save",
    async submit() {
      const current = await read();
      if (current !== stored) {
        stored = current;
        throw new Error("This policy has changed since you began. Save again to replace it.");
      }
      await save(editor.value);
    },
  });
}

/** Asks for the name of an existing entry of `kind`, and calls `save(name)`. */
export function pick(directory, kind, title, save) {
  const [name, suggestions] = namePicker(directory, kind, { required: true });
  const content = [field(kind.title, name), suggestions];
  return formDialog({ title, content, submitLabel: "Add", submit: () => save(name.value.trim()) });
}

export function confirm(verb, subject, effect, submit) {
  const title = `${verb} ${subject}?`;
  const content = h("p", {}, effect);
  return formDialog({ title, content, submitLabel: verb, isDanger: true, submit });
}
