/** The dialogs that change access keys. Each resolves to whether the list of keys has changed. */

import { admin, session } from "../../lib/api.js";
import { formDialog, openDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { toast } from "../../lib/toast.js";
import { button, copyField, notice } from "../../lib/ui.js";
import { listAccountNames } from "../shared/listing.js";
import { checkbox } from "../shared/widgets.js";
import { credentialDownloads } from "./credentials.js";
import { limitsForm, newKeyForm } from "./limits-form.js";
import { issueKey, replaceKey } from "./requests.js";

const ONLY_NARROWS = "Policies decide what this key may do. These limits can only narrow that.";

export async function createKey() {
  const accounts = await listAccountNames().catch((error) => toast(error.message, "danger"));
  if (!accounts) return false;
  const form = newKeyForm(accounts);
  const pair = await formDialog({
    title: "Create key",
    kind: "wide",
    content: form.fields,
    submitLabel: "Create",
    submit: () => issueKey(form.read()),
  });
  if (pair) showSecret(pair);
  return Boolean(pair);
}

export function limitKey(key) {
  const form = limitsForm(key);
  return formDialog({
    title: "Limit key",
    kind: "wide",
    content: [
      h("p", {}, describe(key), " keeps its secret. Changes apply at once."),
      "user" in key && notice("info", ONLY_NARROWS),
      form.fields,
    ],
    submitLabel: "Save",
    async submit() {
      await admin(ops.LIMIT_KEY, { body: { access_key: key.access_key, ...form.read() } });
      toast("Saved the limits.");
    },
  });
}

export async function rotateKey(key) {
  const [revokesOld, revokeLabel] = checkbox("Revoke the old key now");
  // Ending this login would close the dialog that holds the only copy of the new secret.
  const isInUse = key.access_key === session.access_key;
  const choice = isInUse ? notice("info", "Sign in with the new key, then revoke this one.") : revokeLabel;
  const text = " gets a replacement with the same limits, and a new access key and secret.";
  const pair = await formDialog({
    title: "Rotate key",
    content: [h("p", {}, describe(key), text), choice],
    submitLabel: "Rotate",
    submit: () => replaceKey(key),
  });
  if (!pair) return false;
  const outcome = h("div", { class: "slot" });
  showSecret(pair, outcome);
  // The old key is revoked last, because the response with the new secret could have been lost.
  try {
    if (revokesOld.checked) await revoke(key);
    const state = revokesOld.checked ? "is revoked" : "works until you revoke it";
    fill(outcome, notice("info", `The old key ${state}.`));
  } catch (error) {
    fill(outcome, notice("danger", `The old key may still work: ${error.message}`));
  }
  return true;
}

export function revokeKey(key) {
  const text = " stops working at once, with its logins and presigned links. This is permanent.";
  return formDialog({
    title: "Revoke key",
    content: h("p", {}, describe(key), text),
    submitLabel: "Revoke",
    isDanger: true,
    async submit() {
      await revoke(key);
      toast(`Revoked ${key.access_key}.`);
    },
  });
}

function revoke({ access_key }) {
  return admin(ops.REVOKE_KEY, { body: { access_key } });
}

function describe(key) {
  return ["The key ", h("b", {}, key.name ? visible(key.name) : key.access_key)];
}

/** Only this dialog holds the secret, and closing removes it from the document. */
export function showSecret(pair, note) {
  const dialog = openDialog({
    title: "Your new key",
    content: [
      notice("warning", "Copy or download the secret key now. It will not be shown again."),
      copyField("Access key", pair.access_key),
      copyField("Secret key", pair.secret_key),
      pair.session_token && copyField("Session token", pair.session_token),
      copyField("S3 endpoint", session.s3_endpoint),
      credentialDownloads(pair),
      note,
    ],
    actions: button("Done", { kind: "primary", onclick: () => dialog.close() }),
  });
}
