/** Deletes objects, folders and versions. */

import { permissions } from "../lib/permissions.js";
import { childText, children, escapeXml, s3, s3Xml, xml } from "../lib/s3.js";
import { invocationHeader, withRetries } from "../uploads/retry.js";
import { chunks, isRefusal, runBulkAction } from "./bulk.js";
import { objectsIn } from "./listing.js";
import { target } from "./object.js";
import { lossNotice, retentionOf } from "./retention.js";
import { transactAll } from "./transaction.js";
import { canUndo, UndoLog } from "./undo.js";

export const BATCH_KEYS = 1000;
const NOT_IN_XML = /[\p{Cc}\ufffe\uffff]/u;
const CHANGED = "The object has changed in the meantime, so it was kept.";

/** @type {(object: any) => {key: string, etag?: string}} */
const keyAndEtag = ({ key, etag }) => ({ key, etag });

/** Asks, then deletes the entries of a listing. Resolves to whether a deletion was attempted. */
export function deleteEntries(bucket, entries) {
  const log = new UndoLog();
  return runBulkAction(entries, {
    log,
    verb: "Delete",
    past: "Deleted",
    isDanger: true,
    find: (signal) => objectsIn(bucket, entries, signal),
    async review(objects, signal) {
      return { content: await lossNotice(await retentionOf(bucket, signal), objects, signal) };
    },
    async *apply(objects, signal) {
      // A condition on the ETag needs the permission to read.
      const may = await permissions({ bucket, key: objects[0].key }, ["GetObject"], signal);
      const pick = ({ key, etag }) => (may.reason("GetObject") ? { key } : { key, etag });
      if (await canUndo(bucket, objects[0].key, ["deletion"])) {
        const note = (replaced, change) => log.add({ bucket, key: replaced.key, change, replaced });
        yield* deleteUndoably(bucket, objects, note, pick);
        return;
      }
      for (const batch of chunks(objects, BATCH_KEYS)) {
        yield { count: batch.length, failures: await deleteAll(bucket, batch.map(pick)) };
      }
    },
  });
}

/**
 * Deletes in transactions, because only these name their change, and yields the batches.
 * Calls `note(object, change)` for each deleted object. `pick` returns its entry for `deleteAll`.
 */
export async function* deleteUndoably(bucket, objects, note, pick = keyAndEtag) {
  const toTransaction = (batch) => ({
    conditions: batch.map(pick).flatMap(({ key, etag }) => (etag ? { key, if_match: etag } : [])),
    operations: batch.map(({ key }) => ({ op: "delete", key })),
  });
  for await (const { batch, receipt } of transactAll(bucket, objects, toTransaction)) {
    if (receipt) for (const object of batch) note(object, receipt.change);
    // Unlike a transaction, a plain delete tells a changed object from one that is gone.
    const failures = receipt ? [] : await deleteAll(bucket, batch.map(pick));
    yield { count: batch.length, failures };
  }
}

/**
 * Deletes each {key, versionId}, or each {key, etag} that still has this ETag.
 * Returns {key, message} for each refusal. An object that is gone already counts as deleted.
 */
export async function deleteAll(bucket, objects, condition = {}) {
  const refusals = [];
  const singles = objects.filter(({ key }) => NOT_IN_XML.test(key));
  for (const batch of chunks(objects.filter(({ key }) => !NOT_IN_XML.test(key)), BATCH_KEYS)) {
    refusals.push(...(await deleteBatch(bucket, batch, condition)));
  }
  for (const { key, versionId, etag } of singles) {
    const headers = { ...invocationHeader(), ...condition, ...(etag && { "If-Match": etag }) };
    try {
      await withRetries(() => s3("DELETE", { ...target({ bucket, key, versionId }), headers }));
    } catch (error) {
      if (!isRefusal(error)) throw error;
      refusals.push({ key, code: error.code, message: error.message });
    }
  }
  const explain = ({ code, message }) => (code === "PreconditionFailed" ? CHANGED : message);
  return refusals
    .filter(({ code }) => code !== "NoSuchKey")
    .map((refusal) => ({ key: refusal.key, message: explain(refusal) }));
}

/** Like `deleteAll` for listed versions, but returns at most one failure for each key. */
export async function deleteVersions(bucket, versions, condition) {
  const ids = versions.map(({ key, versionId }) => ({ key, versionId }));
  const failures = await deleteAll(bucket, ids, condition);
  return [...new Map(failures.map((failure) => [failure.key, failure])).values()];
}

async function deleteBatch(bucket, objects, condition) {
  const optional = (name, value) => (value ? xml(name, escapeXml(value)) : "");
  const element = ({ key, versionId, etag }) =>
    xml("Object", optional("Key", key), optional("VersionId", versionId), optional("ETag", etag));
  const body = xml("Delete", xml("Quiet", "true"), objects.map(element));
  const headers = { ...invocationHeader(), ...condition };
  const request = { bucket, query: { delete: "" }, headers, body };
  return children(await withRetries(() => s3Xml("POST", request)), "Error").map((error) => ({
    key: childText(error, "Key"),
    code: childText(error, "Code"),
    message: childText(error, "Message"),
  }));
}
