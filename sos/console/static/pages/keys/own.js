/** The requests for the keys of the user who is signed in, and the dialog that creates one. */

import { admin, session } from "../../lib/api.js";
import { formDialog } from "../../lib/dialog.js";
import { formatTime } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { field, notice } from "../../lib/ui.js";
import { textInput } from "../shared/widgets.js";
import { showSecret } from "./dialogs.js";
import { grantForm, lifetimeChoice, POLICY_LEVELS } from "./limits-form.js";
import { expirationIn, pairOf } from "./requests.js";

const LEVELS = {
  ...POLICY_LEVELS,
  all: { label: "All my rights", hint: "For yourself, such as to replace the key of this login." },
};

/** Resolves to {results, rights, denials}. */
export function runOnOwnKeys(action, values = {}) {
  return admin(ops.MANAGE_OWN_KEYS, { body: { actions: [{ action, arguments: values }] } });
}

export function createOwnKey() {
  return session.issuer ? createTemporaryKey() : createStoredKey();
}

async function createTemporaryKey() {
  const all = { ...LEVELS.all, hint: "The same as this sign-in." };
  const grant = grantForm({ ...LEVELS, all }, "all");
  const reply = await formDialog({
    title: "Create temporary key",
    kind: "wide",
    content: grant.fields,
    submitLabel: "Create",
    submit: () => runOnOwnKeys("IssueAccessKey", { ...grant.read() }),
  });
  if (!reply) return reply;
  const [result] = reply.results;
  const expiry = `Expires: ${formatTime(result.AccessKey.Expiration)}. Signing out does not end it.`;
  showSecret(pairOf(result), notice("info", expiry));
  return reply;
}

async function createStoredKey() {
  const name = textInput({ maxlength: 64, placeholder: "nightly-backup" });
  const grant = grantForm(LEVELS, "write");
  const lifetime = lifetimeChoice();
  const reply = await formDialog({
    title: "Create key",
    kind: "wide",
    content: [field("Name", name), grant.fields, field("Expires", lifetime)],
    submitLabel: "Create",
    submit: () =>
      runOnOwnKeys("IssueAccessKey", {
        Description: name.value.trim(),
        Expiration: expirationIn(Number(lifetime.value)),
        ...grant.read(),
      }),
  });
  if (reply) showSecret(pairOf(reply.results[0]));
  return reply;
}
