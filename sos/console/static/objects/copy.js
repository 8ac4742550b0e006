/** Copies one object or version inside the cluster, whatever its size. */

import { childText, s3Xml } from "../lib/s3.js";
import { writeInParts } from "../uploads/multipart.js";
import { invocationHeader, withRetries } from "../uploads/retry.js";
import {
  getTags, head, headersToStore, METADATA_HEADERS, pickHeaders, writeObject,
} from "./object.js";

const COPY_BYTES_MAX = 5 * 1024 ** 3; // The limit of CopyObject.
const PART_BYTES = 256 * 1024 ** 2;
// A copy does not take these from its source.
const STORAGE_HEADERS =
  /^x-amz-(storage-class|server-side-encryption(-bucket-key-enabled)?|website-redirect-location)$/;

/**
 * Copies {bucket, key, versionId, size, etag} to {bucket, key}, with its metadata, tags, encryption,
 * redirect and storage class. The copy fails with 412 if the source no longer has that ETag.
 * Resolves to the id of the change.
 * @param {any} source
 * @param {any} destination
 * @param {object} options
 * @param {object} [options.headers] Conditions, grants and locks for the destination.
 * @param {object} [options.metadata] Replaces the source's `METADATA_HEADERS`.
 * @param {AbortSignal} options.signal Only a copy in parts can be aborted.
 * @param {(fraction: number) => void} [options.onProgress]
 */
export async function copyObject(source, { bucket, key }, options) {
  const { metadata, signal, onProgress } = options;
  const { size, headers: stored } = await withRetries(() => head(source));
  const version = source.versionId ? `?versionId=${encodeURIComponent(source.versionId)}` : "";
  const sourceHeaders = {
    "x-amz-copy-source": `${source.bucket}/${encodeURIComponent(source.key)}${version}`,
    "x-amz-copy-source-if-match": source.etag,
  };
  const headers = { ...pickHeaders(stored, STORAGE_HEADERS), ...options.headers };
  if (source.size <= COPY_BYTES_MAX) {
    const replaced = metadata && { "x-amz-metadata-directive": "REPLACE", ...metadata };
    Object.assign(headers, sourceHeaders, invocationHeader(), headersToStore(replaced ?? {}));
    return withRetries(() => writeObject("PUT", { bucket, key, headers }));
  }

  // Unlike CopyObject, a multipart copy takes neither metadata nor tags from its source.
  Object.assign(headers, metadata ?? pickHeaders(stored, METADATA_HEADERS));
  const tags = await getTags(source);
  if (tags.length > 0) {
    headers["x-amz-tagging"] = tags.map((tag) => tag.map(encodeURIComponent).join("=")).join("&");
  }
  let copiedBytes = 0;

  async function sendPart(target, { start, end }, partSignal) {
    const range = { ...sourceHeaders, "x-amz-copy-source-range": `bytes=${start}-${end - 1}` };
    const root = await s3Xml("PUT", { ...target, headers: range, signal: partSignal });
    copiedBytes += end - start;
    onProgress?.(copiedBytes / size);
    return childText(root, "ETag");
  }

  return writeInParts({ bucket, key, headers, size, partBytes: PART_BYTES, sendPart, signal });
}
