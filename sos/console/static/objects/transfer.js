/**
 * Copies and moves objects and folders. Every write is conditional, so it replaces only an object
 * that the user was shown. An item is {key, size, etag, modified, newKey, replaced}.
 */

import { api } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { fill, h, uniqueId } from "../lib/dom.js";
import { visible } from "../lib/format.js";
import { field, notice } from "../lib/ui.js";
import { textInput } from "../pages/shared/widgets.js";
import { chunks, describe, isRefusal, runBulkAction } from "./bulk.js";
import { copyObject } from "./copy.js";
import { deleteAll, deleteUndoably } from "./delete.js";
import { findObjects, objectsIn } from "./listing.js";
import { writeCondition } from "./object.js";
import { overwriteChoice, SUSPENDED_WARNING } from "./overwrite.js";
import { retentionOf } from "./retention.js";
import { transactAll } from "./transaction.js";
import { canUndo, UndoLog } from "./undo.js";

const COPIES_AT_ONCE = 4;
const CHANGED = "The source or the destination has changed in the meantime. Both were kept.";

export const COPY = { op: "copy", verb: "Copy", past: "Copied" };
export const MOVE = { op: "move", verb: "Move", past: "Moved" };

/** Copies or moves entries of `folder`. Resolves to whether anything was attempted. */
export async function transferEntries(kind, { bucket, folder, snapshot }, entries) {
  const destination = await askDestination(kind, bucket, folder, entries, snapshot?.bucket);
  return Boolean(destination) && transfer(kind, bucket, entries, destination);
}

function transfer(kind, bucket, entries, destination) {
  const { newBucket, oldPrefix, newPrefix } = destination;
  const job = { kind, bucket, ...destination, log: new UndoLog(), isUndoable: false };
  const toItem = ({ key, size, etag, modified }) => {
    return { key, size, etag, modified, newKey: newPrefix + key.slice(oldPrefix.length) };
  };
  return runBulkAction(entries, {
    ...kind,
    needsAll: true,
    log: job.log,
    async *find(signal) {
      for await (const objects of objectsIn(bucket, entries, signal)) yield objects.map(toItem);
    },
    review: (items, signal) => review(job, items, signal),
    async *apply(items, signal) {
      job.isUndoable = await canUndoAll(job, items);
      yield* (newBucket === bucket ? commitAll : copyEach)(job, items, signal);
    },
  });
}

/** Resolves to {newBucket, oldPrefix, newPrefix}, or to null. A single entry can be renamed. */
function askDestination({ verb }, bucket, folder, entries, suggestedBucket = bucket) {
  const known = h("datalist", { id: uniqueId() });
  api("GET", "buckets").then(
    ({ buckets }) => fill(known, buckets.map(({ name }) => h("option", { value: name }))),
    () => {}, // The names are only suggestions.
  );
  const only = entries.length === 1 ? entries[0] : null;
  const slash = only?.isFolder ? "/" : "";
  const oldName = only?.key.slice(folder.length, slash ? -1 : undefined) ?? "";
  const bucketInput = textInput({ required: true, value: suggestedBucket, list: known.id });
  const folderInput = textInput({ class: "mono", value: folder });
  const nameInput = textInput({ class: "mono", required: true, value: oldName });
  // An input drops line breaks, so an untouched one stands for the original text.
  const entered = ({ value }, old) => (value === old.replace(/[\r\n]/g, "") ? old : value);

  const answered = formDialog({
    title: `${verb} ${describe(entries)}`,
    content: [
      field("To bucket", bucketInput),
      field("To folder", folderInput, "Leave it empty for the top of the bucket."),
      only && field("Name", nameInput),
      known,
    ],
    submitLabel: "Continue",
    submit() {
      const newBucket = bucketInput.value.trim();
      const typed = entered(folderInput, folder);
      const newFolder = typed === folder ? folder : typed.replace(/\/?$/, "/").replace(/^\//, "");
      const name = entered(nameInput, oldName);
      if (!newBucket) throw new Error("Enter the name of a bucket.");
      if (name.endsWith("/")) throw new Error("A name cannot end in a /.");
      if (!only && !newFolder && entries.some(({ key }) => key === folder)) {
        throw new Error("Rename the object “(no name)” first.");
      }
      const oldPrefix = only ? only.key : folder;
      const newPrefix = newFolder + name + slash;
      if (newBucket === bucket) checkDiffers(entries, oldPrefix, newPrefix);
      return { newBucket, oldPrefix, newPrefix };
    },
  });
  folderInput.focus();
  return answered;
}

function checkDiffers(entries, oldPrefix, newPrefix) {
  if (newPrefix === oldPrefix) throw new Error("Enter a destination that differs from the source.");
  if (entries.some(({ key, isFolder }) => isFolder && newPrefix.startsWith(key))) {
    throw new Error("A folder cannot be put into itself.");
  }
}

/** Notes in each item the object that it would replace, and asks about those. */
async function review({ bucket, newBucket, newPrefix }, items, signal) {
  const sources = new Set(newBucket === bucket ? items.map(({ key }) => key) : []);
  const overlap = items.find(({ newKey }) => sources.has(newKey));
  if (overlap) {
    const key = visible(overlap.newKey);
    throw new Error(`${key} would be both a source and a destination. Choose another folder.`);
  }
  const retention = await retentionOf(newBucket, signal);
  const existing = await findObjects(newBucket, items.map(({ newKey }) => newKey), signal);
  for (const item of items) item.replaced = existing.get(item.newKey);
  const choice = await overwriteChoice([...existing.values()], retention);
  const kept = "Metadata and tags are carried over. Older versions, ACLs and locks are not.";
  return {
    content: [
      h("p", {}, "To ", h("span", { class: "mono exact" }, visible(`${newBucket}/${newPrefix}`))),
      choice.content,
      retention.versioning === "Suspended" && notice("warning", SUSPENDED_WARNING),
      h("p", { class: "hint" }, kept),
    ],
    includes: ({ replaced }) => !replaced || choice.replaces(),
  };
}

/** Undo reverts a whole move, but of a copy only the overwrites. */
async function canUndoAll({ kind, bucket, newBucket }, items) {
  const overwrite = items.find(({ replaced }) => replaced);
  if (kind === COPY) {
    return Boolean(overwrite) && canUndo(newBucket, overwrite.newKey, ["overwrite"]);
  }
  const effects = new Set(items.map(({ replaced }) => (replaced ? "overwrite" : "creation")));
  const [{ key, newKey }] = items;
  return (await canUndo(bucket, key, ["deletion"])) && canUndo(newBucket, newKey, [...effects]);
}

/** Notes the write of an item's destination, and in a move the deletion of its source. */
function note({ kind, bucket, newBucket, log, isUndoable }, item, written, deleted) {
  if (!isUndoable) return;
  const { key, newKey, replaced } = item;
  const destination = { bucket: newBucket, key: newKey, change: written, replaced };
  if (deleted) log.add({ bucket, key, change: deleted, replaced: item }, destination);
  else if (replaced || kind === MOVE) log.add(destination);
}

/** Copies or moves within a bucket, in atomic batches. */
async function* commitAll(job, items, signal) {
  const toTransaction = (batch) => ({
    conditions: batch.map(({ newKey: key, replaced }) =>
      replaced ? { key, if_match: replaced.etag } : { key, if_none_match: "*" },
    ),
    operations: batch.map(({ key, newKey }) => ({ op: job.kind.op, key: newKey, from: key })),
  });
  for await (const { batch, receipt, error } of transactAll(job.bucket, items, toTransaction)) {
    if (receipt) {
      const { change, results } = receipt;
      for (const [index, item] of batch.entries()) {
        // The source may have changed since it was listed.
        note(job, { ...item, etag: results[index].etag }, change, job.kind === MOVE && change);
      }
      yield { count: batch.length, failures: [] };
    } else if (["InvalidRequest", "NotImplemented"].includes(error.code)) {
      // For example, the bucket's default encryption needs the bytes to be rewritten.
      yield* copyEach(job, batch, signal);
    } else {
      yield { count: 1, failures: [failure(batch[0], error)] };
    }
  }
}

/** Copies without a transaction. A move then deletes each source that still equals its copy. */
async function* copyEach(job, items, signal) {
  const { kind, bucket, newBucket } = job;
  const copy = (item) => {
    const options = { headers: writeCondition(item.replaced), signal };
    return copyObject({ bucket, ...item }, { bucket: newBucket, key: item.newKey }, options);
  };
  for (const batch of chunks(items, COPIES_AT_ONCE)) {
    const copied = [];
    const failures = [];
    const errors = [];
    const attempt = async (item) => {
      try {
        const written = await copy(item);
        copied.push({ ...item, written });
        if (kind === COPY) note(job, item, written);
      } catch (error) {
        if (isRefusal(error)) failures.push(failure(item, error));
        else errors.push(error);
      }
    };
    await Promise.all(batch.map(attempt));
    for (const { key, message } of kind === MOVE ? await deleteSources(job, copied) : []) {
      failures.push({ key, message: `Copied, but not deleted. ${message}` });
    }
    yield { count: batch.length - errors.length, failures };
    if (errors.length > 0) throw errors[0];
  }
}

/** Returns the failures. If a source was gone already, its only copy is not noted for removal. */
async function deleteSources(job, copied) {
  if (!job.isUndoable) return deleteAll(job.bucket, copied);
  const onDeleted = (item, change) => change && note(job, item, item.written, change);
  const failures = [];
  for await (const batch of deleteUndoably(job.bucket, copied, onDeleted)) {
    failures.push(...batch.failures);
  }
  const stayed = copied.filter(({ key }) => failures.some((each) => each.key === key));
  for (const item of stayed) note(job, item, item.written);
  return failures;
}

function failure({ key }, error) {
  return { key, message: error.status === 412 ? CHANGED : error.message };
}
