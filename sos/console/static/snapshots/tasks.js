/** Starts rollbacks and forks, and shows their progress. The cluster runs them, not the page. */

import { api, encodeQuery } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { plural, visible } from "../lib/format.js";
import { permissions } from "../lib/permissions.js";
import { bucketHref, navigate } from "../lib/router.js";
import { s3 } from "../lib/s3.js";
import { button, field, notice } from "../lib/ui.js";
import { checkbox, meter, textInput } from "../pages/shared/widgets.js";
import { pause } from "../uploads/retry.js";
import { changeList, ROLLBACK } from "./diff.js";
import { request } from "./requests.js";

const POLL_MS = 500;
const ROLLBACK_EFFECT =
  "All changes since the snapshot are undone, whatever the filter shows, so added objects are " +
  "deleted. Writes are refused meanwhile. SOS first takes a snapshot, so you can undo this. " +
  "A website that is pinned to a snapshot does not change.";
const FORK_EFFECT =
  "A fork is private and writable, and copies no data. It has no policy, locks or old versions. " +
  "The result lists what differs.";
const ALLOW_DENIED_READERS = "Accept that they can read the fork (--allow-denied-readers)";
const KEEP_ENCRYPTION = "Accept objects older than the default encryption (--keep-encryption)";

export function rollbackDialog({ bucket, name }, prefix = "") {
  const changes = changeList(bucket, { from: name, prefix }, ROLLBACK);
  const [keeps, keepsLabel] = encryptionOption(bucket);
  return formDialog({
    title: `Roll back ${visible(prefix) || bucket} to ${name}?`,
    kind: "wide",
    content: [h("p", {}, ROLLBACK_EFFECT), changes, keepsLabel],
    submitLabel: "Roll back",
    isDanger: true,
    submit: () => start(bucket, "rollback", { snapshot: name, prefix }, keeps),
  });
}

/** Without `snapshot`, the fork gets the current objects. */
export function forkDialog(bucket, snapshot) {
  const name = textInput({ required: true, maxlength: 63 });
  const [keeps, keepsLabel] = encryptionOption(bucket);
  const [allows, allowsLabel] = checkbox(ALLOW_DENIED_READERS);
  allowsLabel.hidden = true;
  async function submit() {
    const allowed = { "allow-denied-readers": allows.checked ? "true" : null };
    try {
      await start(bucket, "fork", { target: name.value.trim(), snapshot, ...allowed }, keeps);
    } catch (error) {
      if (error.code === "DeniedReaders") allowsLabel.hidden = false;
      throw error;
    }
  }
  return formDialog({
    title: `Fork ${snapshot ?? bucket}`,
    content: [field("New bucket", name, FORK_EFFECT), keepsLabel, allowsLabel],
    submitLabel: "Fork",
    submit,
  });
}

/** Returns [input, label]. The label appears if the option can matter, or if that is unknown. */
function encryptionOption(bucket) {
  const [input, label] = checkbox(KEEP_ENCRYPTION);
  label.hidden = true;
  canKeepEncryption(bucket)
    .catch(() => true)
    .then((isOffered) => (isOffered ? label.removeAttribute("hidden") : label.remove()));
  return [input, label];
}

async function canKeepEncryption(bucket) {
  const may = await permissions({ bucket }, ["PutBucketEncryption"]);
  if (may.reason("PutBucketEncryption")) return false;
  const { buckets } = await api("GET", `buckets?${encodeQuery({ name: bucket })}`);
  if (buckets[0]?.default_encryption !== null) return true;
  // A configuration without a default can still block customer keys.
  return s3("GET", { bucket, query: { encryption: "" } }).then(
    () => true,
    (error) => error.status !== 404,
  );
}

/** The address holds the task, so that its outcome survives a reload. */
async function start(bucket, kind, parameters, keeps) {
  const query = { ...parameters, "keep-encryption": keeps.checked ? "true" : null };
  const { id } = await request("POST", bucket, kind, query);
  navigate(bucketHref(bucket, "snapshots", { task: id }));
}

/** Shows a task in `element` until it ends. */
export async function followTask(element, bucket, id, signal) {
  const progress = h("div", { class: "stack" });
  const cancel = button("Stop", { kind: "small", onclick: () => cancelDialog(bucket, id) });
  fill(element, progress);
  try {
    for (;;) {
      const task = await request("GET", bucket, "task", { id }, signal);
      fill(progress, taskState(task), lostObjects(task), differences(task.protection_differences ?? []));
      if (task.state !== "checking" && task.state !== "applying") cancel.remove();
      else if (!cancel.isConnected) element.append(cancel);
      if (task.state === "done" || task.state === "refused") return;
      await pause(POLL_MS);
    }
  } catch (error) {
    fill(element, notice("warning", `The state of the operation is unknown. ${error.message}`));
  }
}

function cancelDialog(bucket, id) {
  return formDialog({
    title: "Stop the operation?",
    content: h("p", {}, "SOS reverts what it has written so far, which no reader has seen."),
    submitLabel: "Stop",
    submit: () => request("POST", bucket, "cancel", { id }),
  });
}

function lostObjects({ lost_count: count, lost_objects: named, snapshot, state }) {
  if (!count || state !== "done") return null;
  const items = named.map(({ key, is_kept: isKept }) =>
    h("li", {}, `${visible(key)} (${isKept ? "the current object was kept" : "unreadable"})`),
  );
  const text =
    `The data of ${plural(count, "object")} in ${snapshot} is lost. ` +
    "Get it back with “sos restore --missing”, and then repeat the rollback.";
  const rest = count > named.length && `To see all, compare ${snapshot} with the undo snapshot.`;
  return notice("danger", text, h("ul", {}, items), rest);
}

function differences(found) {
  const items = found.map(({ consequence, message }) =>
    h("li", {}, `${visible(message)} (${consequence.replace("_", " ")})`),
  );
  return items.length ? notice("warning", "Differences in settings and access:", h("ul", {}, items)) : null;
}

function taskState(task) {
  const { bucket, target, prefix, state, error, restored, deleted } = task;
  const rollback = `The rollback of ${visible(prefix) || bucket} to ${task.snapshot}`;
  const label = task.kind === "fork" ? `The fork ${target}` : rollback;
  if (state === "cancelling") return notice("info", `${label} is being cancelled.`);
  if (error?.code === "TaskCancelled") return notice("info", `${label} was cancelled.`);
  if (state === "refused") {
    const cause = error.key ? `${visible(error.key)}: ${error.message}` : error.message;
    return notice("danger", `${label} was refused, and changed no object. ${cause}`);
  }
  if (state !== "done") {
    const aside = state === "checking" ? "Checking" : plural(restored + deleted, "object");
    const share = (restored + deleted) / (task.total || 1);
    return meter({ label, text: `${label} is running.`, aside, share, tone: "" });
  }
  if (task.kind === "fork") {
    return notice("ok", `${label} is ready. `, h("a", { href: bucketHref(target) }, "Open it"));
  }
  const onclick = () => rollbackDialog({ bucket, name: task.undo_snapshot }, prefix);
  const counts = `restored ${plural(restored, "object")} and deleted ${plural(deleted, "object")}`;
  const tone = task.lost_count ? "warning" : "ok";
  return notice(tone, `${label} ${counts}. `, button("Undo", { kind: "small", onclick }));
}
