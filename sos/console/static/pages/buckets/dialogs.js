/** The dialogs that create, open and delete a bucket. Each resolves to null if it is cancelled. */

import { ADMIN, administers } from "../../lib/administration.js";
import { admin } from "../../lib/api.js";
import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { bucketHref, navigate } from "../../lib/router.js";
import { s3 } from "../../lib/s3.js";
import { toast } from "../../lib/toast.js";
import { field, notice } from "../../lib/ui.js";
import { HISTORY_DEFAULT_DAYS, setHistory } from "../../snapshots/requests.js";
import { remoteLine } from "../mirror-reports.js";
import { showField } from "../settings/fields.js";
import { setVersioning } from "../settings/versioning.js";
import { listAccountNames } from "../shared/listing.js";
import { checkbox, select, textInput } from "../shared/widgets.js";

const NAME_RULE = "3 to 63 lowercase letters, digits, dots and hyphens.";
const PROTECTIONS = [
  ["history", `History for ${HISTORY_DEFAULT_DAYS} days (recommended)`],
  ["versioning", "Versioning"],
  ["lock", "Versioning and object lock"],
  ["", "None"],
];
const LOCK_HEADERS = { "x-amz-bucket-object-lock-enabled": "true" };
const PROTECTION_HINTS = {
  history:
    "Undo any delete or overwrite in that time. Replaced objects use space until then. " +
    "The Snapshots tab changes the period.",
  versioning: "Old versions stay until you or a lifecycle rule delete them.",
  lock: "Versions can be locked against deletion. Object lock cannot be turned off again.",
  "": "Deletes and overwrites are permanent.",
};
const HISTORY_LOSS =
  "Its contents include snapshots or a history window. They are deleted too, and cannot restore it.";
const HISTORY_FIRST =
  "First delete its objects. On the Snapshots tab, delete its snapshots and set the history window to 0.";
const UNKNOWN_CONTENTS = "SOS refuses the deletion if the bucket has objects or snapshots.";
const MIRRORS_STOP = "This bucket is mirrored. Each mirror keeps its last copy, and stops following.";

export function createBucketDialog() {
  const name = textInput({ required: true, maxlength: 63 });
  const hint = h("span", {}, PROTECTION_HINTS.history);
  const explain = () => fill(hint, PROTECTION_HINTS[protection.value]);
  const protection = select(PROTECTIONS, { onchange: explain });
  // An administrator cannot configure the buckets of other accounts.
  const onchange = () => showField(protection, account.value === "root");
  const account = select([["root", "root"]], { onchange });
  const accountField = h("div", { class: "slot" });
  if (administers(ADMIN.buckets) && administers(ADMIN.identities)) {
    const offer = (names) => {
      fill(account, names.map((text) => h("option", {}, text)));
      if (names.length > 1) fill(accountField, field("Account", account, "The bucket's owner."));
    };
    listAccountNames().then(offer, (error) => toast(error.message, "danger"));
  }
  return formDialog({
    title: "Create bucket",
    content: [
      field("Name", name, NAME_RULE),
      accountField,
      field("Data safety", protection, hint),
    ],
    submitLabel: "Create",
    async submit() {
      const bucket = name.value.trim();
      const body = { name: bucket, account: account.value };
      const wanted = protection.disabled ? "" : protection.value;
      // An administrator need not have S3's permissions, and the default must work for them too.
      const isBasic = wanted === "" || wanted === "history";
      if (administers(ADMIN.buckets) && isBasic) await admin(ops.CREATE_BUCKET, { body });
      else await createThroughS3(bucket, wanted);
      await protect(bucket, wanted).then(
        () => toast(`Created the bucket ${bucket}.`),
        (error) => toast(`Created ${bucket}, but without ${wanted}: ${error.message}`, "danger"),
      );
    },
  });
}

async function createThroughS3(bucket, protection) {
  // CreateBucket also succeeds for an existing bucket of the account, which must stay as it is.
  const exists = await s3("HEAD", { bucket }).catch((error) => {
    // For an invalid name (400), the PUT has the better message.
    if (!protection || error.status === 404 || error.status === 400) return false;
    throw new Error(`Could not check that the name ${bucket} is free. ${error.message}`);
  });
  if (exists) throw new Error(`The bucket ${bucket} already exists.`);
  const headers = protection === "lock" ? LOCK_HEADERS : {};
  await s3("PUT", { bucket, headers });
}

async function protect(bucket, protection) {
  if (protection === "history") await setHistory(bucket, HISTORY_DEFAULT_DAYS * 86400);
  if (protection === "versioning") await setVersioning(bucket, "Enabled");
}

/** A key may have access to buckets and prefixes that it cannot list. */
export function openBucketDialog() {
  const name = textInput({ required: true, maxlength: 63 });
  const prefix = textInput({ placeholder: "reports/" });
  return formDialog({
    title: "Open bucket",
    content: [
      field("Name", name, "A bucket that you may read, even if the list does not show it."),
      field("Prefix (optional)", prefix, "Needed if the key is limited to a prefix."),
    ],
    submitLabel: "Open",
    submit: () => navigate(bucketHref(name.value.trim(), "objects", { prefix: prefix.value })),
  });
}

export function deleteBucketDialog(bucket) {
  const { name, mirrored_by: mirrors = [] } = bucket;
  const typed = textInput({ required: true });
  const [force, forceLabel] = checkbox("Also delete everything in the bucket");
  const progress = h("p", { class: "slot hint", role: "status" });
  const report = (text) => fill(progress, text);
  const count = bucket.objects + bucket.versions;
  const contents = count ? `It holds ${plural(count, "object")}, counting old versions.` : "";
  const hasHistory = bucket.snapshots > 0 || bucket.history_keep_s > 0;
  const isEmpty = !count && !hasHistory;
  const advice = hasHistory ? HISTORY_FIRST : "Delete its contents first.";
  return formDialog({
    title: "Delete bucket",
    content: [
      h("p", {}, "Deleting ", h("b", {}, name), " cannot be undone. ", contents),
      hasHistory && notice("warning", HISTORY_LOSS),
      mirrors.length > 0 && notice("warning", h("p", {}, MIRRORS_STOP), mirrors.map(remoteLine)),
      isEmpty && !("objects" in bucket && "snapshots" in bucket) && h("p", {}, UNKNOWN_CONTENTS),
      !isEmpty && (administers(ADMIN.buckets) ? forceLabel : h("p", {}, advice)),
      field("Type the bucket's name to confirm", typed),
      progress,
    ],
    submitLabel: "Delete",
    isDanger: true,
    async submit(signal) {
      if (typed.value.trim() !== name) throw new Error(`Type ${name} to confirm.`);
      if (administers(ADMIN.buckets) && !isEmpty && !force.checked) {
        throw new Error("The bucket is not empty. Select the option to delete its contents, too.");
      }
      const deletion = administers(ADMIN.buckets)
        ? deleteInSteps({ name, force: force.checked }, signal, report)
        : s3("DELETE", { bucket: name });
      await deletion.finally(() => report(null));
      toast(`Deleted the bucket ${name}.`);
    },
  });
}

/** Each request takes a few steps of the deletion. Closing the dialog stops it. */
async function deleteInSteps(request, signal, onProgress) {
  /** @type {ops.DeletionPosition | null} */
  let position = null;
  for (;;) {
    const body = { ...request, position };
    const answer = await admin(ops.DELETE_BUCKET, { body, signal });
    if (answer.state === "deleted") return;
    position = answer.position;
    const step = answer.state === "checking" ? "Checking for locked versions" : "Deleting";
    onProgress(`${step}: ${plural(answer.left, "object")} left.`);
  }
}
