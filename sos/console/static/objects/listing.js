/**
 * Lists one page at a time, so the cost does not depend on the size of the bucket.
 * An entry is {key, isFolder} or {key, size, modified, versionId, isLatest, isDeleted}.
 */

import { childText, children, s3Xml } from "../lib/s3.js";

const REQUESTS_PER_PAGE_MAX = 10;
const VERSIONS_PER_PAGE = 50;

/** Returns {entries, next}. `next` is the cursor of the following page, or null. */
export async function listObjects(bucket, { prefix, delimiter, cursor, count, signal }) {
  const query = { "list-type": 2, prefix, delimiter, "continuation-token": cursor };
  const root = await list(bucket, query, count, signal);
  return { entries: entriesOf(root), next: childText(root, "NextContinuationToken") ?? null };
}

/** Like `listObjects`, but includes the objects whose latest version is a delete marker. */
export async function listWithDeleted(bucket, { prefix, delimiter, cursor, count, signal }) {
  const entries = [];
  let next = cursor;
  // Older versions use up a request's count. A key marker alone skips the rest of that key's.
  for (let requests = 0; requests < REQUESTS_PER_PAGE_MAX && entries.length < count; requests++) {
    const query = { versions: "", prefix, delimiter, "key-marker": next };
    const root = await list(bucket, query, count - entries.length, signal);
    entries.push(...entriesOf(root).filter((entry) => entry.isFolder || entry.isLatest));
    next = isTruncated(root) ? decodeKey(childText(root, "NextKeyMarker")) : null;
    if (next === null) break;
  }
  return { entries, next };
}

/** Returns {entries, next} for the versions of one object, newest first. */
export async function listVersions(bucket, key, cursor) {
  const markers = cursor ? { "key-marker": key, "version-id-marker": cursor } : {};
  const root = await list(bucket, { versions: "", prefix: key, ...markers }, VERSIONS_PER_PAGE);
  const entries = entriesOf(root).filter((entry) => entry.key === key);
  const hasMore = isTruncated(root) && decodeKey(childText(root, "NextKeyMarker")) === key;
  return { entries, next: hasMore ? childText(root, "NextVersionIdMarker") : null };
}

/** Returns "Enabled", "Suspended", "Off", or "Unknown" if the key may not read the setting. */
export async function versioningOf(bucket) {
  try {
    return childText(await s3Xml("GET", { bucket, query: { versioning: "" } }), "Status") ?? "Off";
  } catch (error) {
    if (error.status === 403) return "Unknown";
    throw error;
  }
}

/** Keys are percent-encoded in the answer, because XML cannot carry control characters. */
function list(bucket, query, count, signal) {
  query = { ...query, "max-keys": count, "encoding-type": "url" };
  return s3Xml("GET", { bucket, query, signal });
}

function decodeKey(text) {
  return decodeURIComponent(text.replaceAll("+", " "));
}

function isTruncated(root) {
  return childText(root, "IsTruncated") === "true";
}

function entriesOf(root) {
  const folders = children(root, "CommonPrefixes").map((element) => ({
    key: decodeKey(childText(element, "Prefix")),
    isFolder: true,
  }));
  const objects = children(root, "Contents", "Version", "DeleteMarker").map((element) => ({
    key: decodeKey(childText(element, "Key")),
    size: Number(childText(element, "Size") ?? 0),
    modified: childText(element, "LastModified"),
    versionId: childText(element, "VersionId"),
    isLatest: childText(element, "IsLatest") === "true",
    isDeleted: element.localName === "DeleteMarker",
  }));
  return [...folders, ...objects];
}
