/** Deletes objects, folders and versions. */

import { permissions } from "../lib/permissions.js";
import { childText, children, escapeXml, s3, s3Xml, xml } from "../lib/s3.js";
import { notice } from "../lib/ui.js";
import { invocationHeader, withRetries } from "../uploads/retry.js";
import { chunks, isRefusal, runBulkAction } from "./bulk.js";
import { objectsIn, versioningOf } from "./listing.js";
import { target } from "./object.js";

export const BATCH_KEYS = 1000;
const NOT_IN_XML = /[\p{Cc}\ufffe\uffff]/u;
const CHANGED = "The object has changed in the meantime, so it was kept.";

const CONSEQUENCES = {
  Enabled: "This bucket keeps versions. Use “Show deleted” to restore objects and folders.",
  Suspended: "Versioning is suspended: what was written since then is lost for good.",
  Off: "This bucket keeps no versions, so this cannot be undone.",
  Unknown: "Unless this bucket keeps versions, this cannot be undone.",
};

/** Asks, then deletes the entries of a listing. Resolves to whether a deletion was attempted. */
export function deleteEntries(bucket, entries) {
  return runBulkAction(entries, {
    verb: "Delete",
    past: "Deleted",
    isDanger: true,
    find: (signal) => objectsIn(bucket, entries, signal),
    async review() {
      const state = await versioningOf(bucket);
      return { content: notice(state === "Enabled" ? "info" : "warning", CONSEQUENCES[state]) };
    },
    async *apply(objects, signal) {
      // A condition on the ETag needs the permission to read.
      const may = await permissions({ bucket, key: objects[0].key }, ["GetObject"], signal);
      const pick = ({ key, etag }) => (may.reason("GetObject") ? { key } : { key, etag });
      for (const batch of chunks(objects, BATCH_KEYS)) {
        yield { count: batch.length, failures: await deleteAll(bucket, batch.map(pick)) };
      }
    },
  });
}

/**
 * Deletes each {key, versionId}, or each {key, etag} that still has this ETag.
 * Returns {key, message} for each refusal. An object that is gone already counts as deleted.
 */
export async function deleteAll(bucket, objects) {
  const refusals = [];
  for (const batch of chunks(objects.filter(({ key }) => !NOT_IN_XML.test(key)), BATCH_KEYS)) {
    refusals.push(...(await deleteBatch(bucket, batch)));
  }
  for (const { key, versionId, etag } of objects.filter(({ key }) => NOT_IN_XML.test(key))) {
    const headers = { ...invocationHeader(), ...(etag && { "If-Match": etag }) };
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

async function deleteBatch(bucket, objects) {
  const optional = (name, value) => (value ? xml(name, escapeXml(value)) : "");
  const element = ({ key, versionId, etag }) =>
    xml("Object", optional("Key", key), optional("VersionId", versionId), optional("ETag", etag));
  const body = xml("Delete", xml("Quiet", "true"), objects.map(element));
  const request = { bucket, query: { delete: "" }, headers: invocationHeader(), body };
  return children(await withRetries(() => s3Xml("POST", request)), "Error").map((error) => ({
    key: childText(error, "Key"),
    code: childText(error, "Code"),
    message: childText(error, "Message"),
  }));
}
