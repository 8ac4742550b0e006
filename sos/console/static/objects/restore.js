/** Restores a version by copying it onto its key, which keeps the history. */

import { childText, s3Xml } from "../lib/s3.js";
import { writeInParts } from "../uploads/multipart.js";
import { getTags, head } from "./object.js";

const COPY_BYTES_MAX = 5 * 1024 ** 3; // The limit of CopyObject.
const PART_BYTES = 256 * 1024 ** 2;
const ENCRYPTION = "x-amz-server-side-encryption";
const COPIED_HEADERS = [
  /^(content-(type|encoding|language|disposition)|cache-control|expires)$/,
  /^x-amz-(meta-.*|storage-class|server-side-encryption)$/,
];

/** Makes {bucket, key, versionId, size} the current version. `onProgress` receives a fraction. */
export async function restoreVersion(version, signal, onProgress) {
  const { bucket, key, versionId } = version;
  const source = `${bucket}/${encodeURIComponent(key)}?versionId=${encodeURIComponent(versionId)}`;
  const { headers: stored } = await head(version);
  if (version.size > COPY_BYTES_MAX) {
    return copyInParts(version, source, stored, signal, onProgress);
  }
  // A copy does not take its encryption from its source.
  const headers = { "x-amz-copy-source": source };
  if (stored[ENCRYPTION]) headers[ENCRYPTION] = stored[ENCRYPTION];
  await s3Xml("PUT", { bucket, key, headers });
}

/** Unlike CopyObject, a multipart copy takes neither metadata nor tags from its source. */
async function copyInParts(version, source, stored, signal, onProgress) {
  const size = Number(stored["content-length"]);
  const tags = await getTags(version);
  const isCopied = ([name]) => COPIED_HEADERS.some((pattern) => pattern.test(name));
  const headers = Object.fromEntries(Object.entries(stored).filter(isCopied));
  if (tags.length > 0) {
    headers["x-amz-tagging"] = tags.map((tag) => tag.map(encodeURIComponent).join("=")).join("&");
  }
  let copiedBytes = 0;

  async function sendPart(target, { start, end }, partSignal) {
    const partHeaders = {
      "x-amz-copy-source": source,
      "x-amz-copy-source-range": `bytes=${start}-${end - 1}`,
      // The version "null" can be overwritten during the copy.
      "x-amz-copy-source-if-match": stored.etag,
    };
    const root = await s3Xml("PUT", { ...target, headers: partHeaders, signal: partSignal });
    copiedBytes += end - start;
    onProgress(copiedBytes / size);
    return childText(root, "ETag");
  }

  const { bucket, key } = version;
  await writeInParts({ bucket, key, headers, size, partBytes: PART_BYTES, sendPart, signal });
}
