/** Deletes objects and folders after a confirmation, and reports the keys that remain. */

import { formDialog, openDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { formatCount, plural, visible } from "../lib/format.js";
import { childText, children, escapeXml, s3, s3Xml, xml } from "../lib/s3.js";
import { toast } from "../lib/toast.js";
import { notice, table } from "../lib/ui.js";
import { listObjects, versioningOf } from "./listing.js";

const BATCH_KEYS = 1000;
const NAMES_SHOWN = 6;
const FAILURES_SHOWN = 100;
const NOT_IN_XML = /[\0-\x1f\ufffe\uffff]/;

const CONSEQUENCES = {
  Enabled: ["info", "This bucket keeps versions. Use “Show deleted” to restore an object."],
  Suspended: ["warning", "Versioning is suspended: what was written since then is lost for good."],
  Off: ["warning", "This bucket keeps no versions, so this cannot be undone."],
  Unknown: ["warning", "Unless this bucket keeps versions, this cannot be undone."],
};

/** Asks, then deletes the entries of a listing. Resolves to whether a deletion was attempted. */
export async function deleteEntries(bucket, entries) {
  const progress = h("p", { class: "slot muted", role: "status" });
  const tally = { deleted: 0, failed: 0, failures: [] };
  let attempt = null;

  async function run(signal) {
    Object.assign(tally, { failed: 0, failures: [] });
    for await (const keys of batches(bucket, entries, signal)) {
      signal.throwIfAborted();
      const failures = await deleteKeys(bucket, keys);
      tally.deleted += keys.length - failures.length;
      tally.failed += failures.length;
      tally.failures = [...tally.failures, ...failures].slice(0, FAILURES_SHOWN);
      fill(progress, `Deleted ${plural(tally.deleted, "object")} so far.`);
    }
  }

  const isComplete = await formDialog({
    title: `Delete ${describe(entries)}?`,
    content: [nameList(entries), consequence(bucket), progress],
    submitLabel: "Delete",
    isDanger: true,
    submit: (signal) => (attempt = run(signal)),
  });
  if (!attempt) return false;
  // The dialog has shown any error. After a cancellation, the batch in flight still counts.
  await attempt.catch(() => {});
  if (tally.failed > 0) showFailures(tally);
  else if (isComplete) toast(`Deleted ${plural(tally.deleted, "object")}.`);
  else toast(`Stopped after deleting ${plural(tally.deleted, "object")}.`, "danger");
  return true;
}

/** Says whether the deletion can be undone, and assumes the worst until the node has answered. */
function consequence(bucket) {
  const element = h("div", {}, notice(...CONSEQUENCES.Unknown));
  const show = (versioning) => fill(element, notice(...CONSEQUENCES[versioning]));
  versioningOf(bucket).then(show, () => show("Unknown"));
  return element;
}

function describe(entries) {
  const folders = entries.filter((entry) => entry.isFolder).length;
  const objects = entries.length - folders;
  const parts = [folders && plural(folders, "folder"), objects && plural(objects, "object")];
  return parts.filter(Boolean).join(" and ");
}

function nameList(entries) {
  const item = ({ key, isFolder }) =>
    h("li", {}, visible(key), isFolder && h("span", { class: "muted" }, " and everything in it"));
  const rest = entries.length - NAMES_SHOWN;
  const more = rest > 0 && h("li", { class: "muted" }, `and ${formatCount(rest)} more`);
  return h("ul", { class: "name-list" }, entries.slice(0, NAMES_SHOWN).map(item), more);
}

/** Yields the keys to delete, one request's worth at a time. */
async function* batches(bucket, entries, signal) {
  yield entries.filter((entry) => !entry.isFolder).map((entry) => entry.key);
  for (const { key: prefix } of entries.filter((entry) => entry.isFolder)) {
    let cursor = null;
    do {
      const page = await listObjects(bucket, { prefix, cursor, count: BATCH_KEYS, signal });
      yield page.entries.map((entry) => entry.key);
      cursor = page.next;
    } while (cursor);
  }
}

/** Returns {key, message} for each key that S3 refused to delete. */
async function deleteKeys(bucket, keys) {
  const failures = [];
  const plain = keys.filter((key) => !NOT_IN_XML.test(key));
  if (plain.length > 0) {
    const objects = plain.map((key) => xml("Object", xml("Key", escapeXml(key))));
    const body = xml("Delete", xml("Quiet", "true"), objects);
    const root = await s3Xml("POST", { bucket, query: { delete: "" }, body });
    for (const error of children(root, "Error")) {
      failures.push({ key: childText(error, "Key"), message: childText(error, "Message") });
    }
  }
  for (const key of keys.filter((key) => NOT_IN_XML.test(key))) {
    try {
      await s3("DELETE", { bucket, key });
    } catch (error) {
      if (error.status !== 403) throw error;
      failures.push({ key, message: error.message });
    }
  }
  return failures;
}

function showFailures({ deleted, failed, failures }) {
  const columns = [
    { label: "Key", class: "wrap", cell: ({ key }) => visible(key) },
    { label: "Reason", class: "wrap", cell: ({ message }) => message },
  ];
  openDialog({
    title: `${plural(failed, "object")} could not be deleted`,
    kind: "wide",
    content: [
      h("p", {}, `Deleted ${plural(deleted, "object")}.`),
      table("Objects that were not deleted", columns, failures),
      failed > FAILURES_SHOWN && h("p", {}, `Only the first ${FAILURES_SHOWN} are shown.`),
    ],
  });
}
