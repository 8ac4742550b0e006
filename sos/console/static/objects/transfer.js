/**
 * Copies and moves objects and folders. Every write is conditional, so it replaces only an object
 * that the user was shown. An item is {key, size, etag, newKey, replaced}.
 */

import { api } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { fill, h, uniqueId } from "../lib/dom.js";
import { visible } from "../lib/format.js";
import { s3 } from "../lib/s3.js";
import { field, notice } from "../lib/ui.js";
import { textInput } from "../pages/shared/widgets.js";
import { randomToken, withRetries } from "../uploads/retry.js";
import { chunks, describe, isRefusal, runBulkAction } from "./bulk.js";
import { copyObject } from "./copy.js";
import { deleteAll } from "./delete.js";
import { findObjects, objectsIn } from "./listing.js";
import { writeCondition } from "./object.js";
import { overwriteChoice, SUSPENDED_WARNING } from "./overwrite.js";
import { retentionOf } from "./retention.js";

const TRANSACTION_OBJECTS = 250; // With keys of 1 KiB, the request stays below 1 MiB.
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
  const job = { kind, bucket, ...destination };
  const toItem = ({ key, size, etag }) => {
    return { key, size, etag, newKey: newPrefix + key.slice(oldPrefix.length) };
  };
  return runBulkAction(entries, {
    ...kind,
    needsAll: true,
    async *find(signal) {
      for await (const objects of objectsIn(bucket, entries, signal)) yield objects.map(toItem);
    },
    review: (items, signal) => review(job, items, signal),
    apply: (items, signal) => (newBucket === bucket ? commitAll : copyEach)(job, items, signal),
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

async function* commitAll(job, items, signal, batchSize = TRANSACTION_OBJECTS) {
  for (const batch of chunks(items, batchSize)) yield* commit(job, batch, signal);
}

/** Applies a batch atomically. A refused batch is halved until the refused objects are known. */
async function* commit(job, items, signal) {
  const body = JSON.stringify({
    conditions: items.map(({ newKey: key, replaced }) =>
      replaced ? { key, if_match: replaced.etag } : { key, if_none_match: "*" },
    ),
    operations: items.map(({ key, newKey }) => ({ op: job.kind.op, key: newKey, from: key })),
    token: randomToken(),
  });
  const headers = { "Content-Type": "application/json" };
  const request = { bucket: job.bucket, query: { "sos-transaction": "" }, headers, body };
  try {
    await withRetries(async () => (await s3("POST", request)).body?.cancel());
    yield { count: items.length, failures: [] };
  } catch (error) {
    if (!isRefusal(error)) throw error;
    if (items.length > 1) {
      yield* commitAll(job, items, signal, Math.ceil(items.length / 2));
    } else if (["InvalidRequest", "NotImplemented"].includes(error.code)) {
      // For example, the bucket's default encryption needs the bytes to be rewritten.
      yield* copyEach(job, items, signal);
    } else {
      yield { count: 1, failures: [failure(items[0], error)] };
    }
  }
}

/** Copies without a transaction. A move then deletes each source that still equals its copy. */
async function* copyEach({ kind, bucket, newBucket }, items, signal) {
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
        await copy(item);
        copied.push(item);
      } catch (error) {
        if (isRefusal(error)) failures.push(failure(item, error));
        else errors.push(error);
      }
    };
    await Promise.all(batch.map(attempt));
    for (const { key, message } of kind === MOVE ? await deleteAll(bucket, copied) : []) {
      failures.push({ key, message: `Copied, but not deleted. ${message}` });
    }
    yield { count: batch.length - errors.length, failures };
    if (errors.length > 0) throw errors[0];
  }
}

function failure({ key }, error) {
  return { key, message: error.status === 412 ? CHANGED : error.message };
}
