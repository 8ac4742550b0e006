/** Multipart uploads that either complete or are aborted, so that no parts stay behind. */

import { childText, escapeXml, s3, s3Xml, xml } from "../lib/s3.js";
import { headersToStore, pickHeaders, writeObject } from "../objects/object.js";
import { invocationHeader, withRetries } from "./retry.js";

const PARTS_MAX = 10000;
const PARTS_AT_ONCE = 2;

/** The targets of the uploads that are neither completed nor aborted. */
const unfinished = new Set();
/** Those among them whose abort failed, for example because the login had ended. */
const abandoned = new Set();

/**
 * Writes an object of `size` bytes in parts of at least `partBytes`.
 * `sendPart(target, {number, start, end}, signal)` sends one part and resolves to its ETag.
 * `signal` has no effect once the last part has been stored.
 * The conditions among `headers` are tested when the upload is completed.
 * Resolves to the id of the change.
 */
export async function writeInParts({ bucket, key, headers, size, partBytes, sendPart, signal }) {
  const stored = headersToStore(pickHeaders(headers, /^(?!if-)/i));
  const conditions = { ...pickHeaders(headers, /^if-/i), ...invocationHeader() };
  // This request ignores the signal, because only its answer tells which upload to abort.
  const create = () => s3Xml("POST", { bucket, key, headers: stored, query: { uploads: "" } });
  const uploadId = childText(await withRetries(create, signal), "UploadId");
  const upload = { bucket, key, query: { uploadId } };
  unfinished.add(upload);
  try {
    const etags = await sendParts(upload, split(size, partBytes), sendPart, signal);
    const part = (etag, index) =>
      xml("Part", xml("PartNumber", index + 1), xml("ETag", escapeXml(etag)));
    const body = xml("CompleteMultipartUpload", etags.map(part));
    const request = { ...upload, headers: conditions, body };
    const change = await withRetries(() => writeObject("POST", request));
    unfinished.delete(upload);
    return change;
  } catch (error) {
    await abort(upload);
    throw error;
  }
}

/** Tries again to abort the uploads whose abort has failed. */
export function abortAbandoned() {
  return Promise.all([...abandoned].map(abort));
}

function split(size, partBytes) {
  const step = Math.max(partBytes, Math.ceil(size / PARTS_MAX));
  return Array.from({ length: Math.ceil(size / step) }, (_, index) => ({
    number: index + 1,
    start: index * step,
    end: Math.min(size, (index + 1) * step),
  }));
}

async function sendParts(upload, parts, sendPart, cancelled) {
  const failed = new AbortController();
  const signal = AbortSignal.any([cancelled, failed.signal]);
  const etags = [];
  const remaining = parts.values();
  const work = async () => {
    for (const part of remaining) {
      const target = { ...upload, query: { ...upload.query, partNumber: part.number } };
      etags[part.number - 1] = await withRetries(() => sendPart(target, part, signal), signal);
    }
  };
  const start = () => work().catch((error) => failed.abort(error));
  await Promise.all(Array.from({ length: PARTS_AT_ONCE }, start));
  signal.throwIfAborted();
  return etags;
}

async function abort(upload) {
  abandoned.delete(upload);
  try {
    await withRetries(() => s3("DELETE", upload));
  } catch (error) {
    if (error.status !== 404) {
      abandoned.add(upload);
      return;
    }
  }
  unfinished.delete(upload);
}

window.addEventListener("beforeunload", (event) => {
  if (unfinished.size > abandoned.size) event.preventDefault();
});

// With keepalive, the browser finishes the request after the tab has closed.
window.addEventListener("pagehide", () => {
  for (const upload of unfinished) s3("DELETE", { ...upload, keepalive: true }).catch(() => {});
});
