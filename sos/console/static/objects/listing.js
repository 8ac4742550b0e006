/**
 * Lists objects and versions, one page at a time.
 * An entry is {key, isFolder, isDeleted} or {key, size, etag, modified, versionId, isLatest,
 * isDeleted}.
 */

import { childText, children, s3Xml } from "../lib/s3.js";
import { withRetries } from "../uploads/retry.js";
import { commonPrefix, compareKeys, folderOf } from "./keys.js";

const PAGE_ENTRIES = 1000;
const VERSIONS_PER_PAGE = 50;

/**
 * Returns {entries, next}. `next` is the cursor of the following page, or null.
 * @type {(bucket: string, options: Record<string, any>) => Promise<{entries: any[], next: any}>}
 */
export async function listObjects(bucket, { prefix, delimiter, cursor, after, signal }) {
  const start = cursor ? { "continuation-token": cursor } : { "start-after": after || undefined };
  const root = await list(bucket, { "list-type": 2, prefix, delimiter, ...start }, signal);
  return { entries: entriesOf(root), next: childText(root, "NextContinuationToken") ?? null };
}

/**
 * Like `listObjects`, but includes deleted objects, and folders that hold nothing else.
 * An object's `earlier` is its newest version with other content.
 */
export async function listWithDeleted(bucket, { prefix, delimiter, cursor, signal }) {
  const query = { versions: "", prefix, delimiter };
  const ask = (more) => withRetries(() => list(bucket, { ...query, ...more }, signal), signal);
  // A key marker alone skips the rest of that key's versions.
  let root = await ask({ "key-marker": cursor });
  const next = isTruncated(root) ? markersOf(root)["key-marker"] : null;
  const listed = entriesOf(root);
  const objects = groupVersions(listed, []);
  // The earlier version of the last key may be on a later page.
  const last = objects.at(-1);
  const endsInLast = () => isTruncated(root) && markersOf(root)["key-marker"] === last?.[0].key;
  while (endsInLast() && !earlierOf(bucket, last)) {
    root = await ask({ ...markersOf(root), "max-keys": VERSIONS_PER_PAGE });
    last.push(...entriesOf(root).filter(({ key }) => key === next));
  }
  const folders = listed.filter((entry) => entry.isFolder);
  const keys = folders.map(({ key }) => key);
  const live = await findEntries(bucket, keys, { prefix, delimiter, signal }).catch(ignoreDenial);
  if (live) for (const folder of folders) folder.isDeleted = !live.has(folder.key);
  const latest = objects.map((each) => ({ ...each[0], earlier: earlierOf(bucket, each) }));
  return { entries: [...folders, ...latest], next };
}

function earlierOf(bucket, versions) {
  const [latest] = versions;
  const depth = versions.findIndex(({ isDeleted, etag }) => !isDeleted && etag !== latest.etag);
  if (depth < 0) return null;
  const replacedMs = Date.parse(versions[depth - 1].modified);
  const markers = latest.isDeleted ? versions.slice(0, depth) : null;
  return { ...versions[depth], bucket, replacedMs, markers };
}

/** Adds the versions among `entries` to `objects`, which has one list for each key. */
function groupVersions(entries, objects) {
  for (const version of entries.filter((entry) => !entry.isFolder)) {
    if (objects.at(-1)?.[0].key === version.key) objects.at(-1).push(version);
    else objects.push([version]);
  }
  return objects;
}

function markersOf(root) {
  return {
    "key-marker": decodeKey(childText(root, "NextKeyMarker")),
    "version-id-marker": childText(root, "NextVersionIdMarker") || undefined,
  };
}

/** Yields lists of the objects among `entries`, and of all objects below its folders. */
export async function* objectsIn(bucket, entries, signal) {
  yield entries.filter((entry) => !entry.isFolder);
  for (const { key: prefix } of entries.filter((entry) => entry.isFolder)) {
    let cursor = null;
    do {
      const page = await withRetries(() => listObjects(bucket, { prefix, cursor, signal }), signal);
      yield page.entries;
      cursor = page.next;
    } while (cursor);
  }
}

/** Like `objectsIn`, but with deleted objects, and each object is its versions, newest first. */
export async function* historiesIn(bucket, entries, signal) {
  const keys = entries.filter((entry) => !entry.isFolder).map(({ key }) => key);
  if (keys.length > 0) {
    const [first, last] = [keys.sort(compareKeys)[0], keys.at(-1)];
    const wanted = new Set(keys);
    const prefix = commonPrefix(first, last);
    const delimiter = keys.some((key) => key.includes("/", prefix.length)) ? undefined : "/";
    const query = { prefix, delimiter, "key-marker": before(first) };
    for await (const page of histories(bucket, query, signal)) {
      yield page.filter(([{ key }]) => wanted.has(key));
      if (page.some(([{ key }]) => compareKeys(key, last) >= 0)) break;
    }
  }
  for (const { key, isFolder } of entries) {
    if (isFolder) yield* histories(bucket, { prefix: key }, signal);
  }
}

/** Maps those of `keys` that exist to their entries. A login that may not list finds nothing. */
export async function findObjects(bucket, keys, signal) {
  const prefix = keys.reduce(commonPrefix, keys[0]);
  const find = (start) => findEntries(bucket, keys, { prefix: start, signal }).catch(ignoreDenial);
  // A policy may allow only the listing of whole folders.
  return (await find(prefix)) ?? (await find(folderOf(prefix))) ?? new Map();
}

/** Skips the parts of the listing that lie between the keys. */
async function findEntries(bucket, keys, options) {
  const sorted = keys.toSorted(compareKeys);
  const wanted = new Set(keys);
  const found = new Map();
  let [index, reached, cursor] = [0, "", null];
  while (index < sorted.length) {
    const after = before(sorted[index]);
    if (compareKeys(after, reached) > 0) [reached, cursor] = [after, null];
    const request = { ...options, cursor, after };
    const { entries, next } = await withRetries(() => listObjects(bucket, request), options.signal);
    for (const entry of entries) {
      if (wanted.has(entry.key)) found.set(entry.key, entry);
      if (compareKeys(entry.key, reached) > 0) reached = entry.key;
    }
    if (!next) break;
    cursor = next;
    while (index < sorted.length && compareKeys(sorted[index], reached) <= 0) index++;
  }
  return found;
}

async function* histories(bucket, query, signal) {
  let markers = {};
  let unfinished = [];
  for (;;) {
    const request = { versions: "", ...query, ...markers };
    const root = await withRetries(() => list(bucket, request, signal), signal);
    const page = groupVersions(entriesOf(root), unfinished);
    // The versions of the last key may continue on the next page.
    unfinished = isTruncated(root) ? page.splice(-1) : [];
    yield page;
    if (!isTruncated(root)) return;
    markers = markersOf(root);
  }
}

/** Returns a marker shortly before `key`. */
function before(key) {
  return key.replace(/.$/su, "");
}

export function ignoreDenial(error) {
  if (error.status !== 403) throw error;
  return null;
}

/** Returns {entries, next} for the versions of one object, newest first. */
export async function listVersions(bucket, key, cursor) {
  const markers = cursor ? { "key-marker": key, "version-id-marker": cursor } : {};
  const query = { versions: "", prefix: key, "max-keys": VERSIONS_PER_PAGE, ...markers };
  const root = await list(bucket, query);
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
function list(bucket, query, signal) {
  query = { "max-keys": PAGE_ENTRIES, ...query, "encoding-type": "url" };
  return s3Xml("GET", { bucket, query, signal });
}

function decodeKey(text) {
  return decodeURIComponent(text.replaceAll("+", " "));
}

function isTruncated(root) {
  return childText(root, "IsTruncated") === "true";
}

/** @returns {any[]} */
function entriesOf(root) {
  const folders = children(root, "CommonPrefixes").map((element) => ({
    key: decodeKey(childText(element, "Prefix")),
    isFolder: true,
  }));
  return [...folders, ...children(root, "Contents", "Version", "DeleteMarker").map(objectOf)];
}

function objectOf(element) {
  const fields = {};
  for (let child = element.firstElementChild; child; child = child.nextElementSibling) {
    fields[child.localName] = child.textContent;
  }
  return {
    key: decodeKey(fields.Key),
    size: Number(fields.Size ?? 0),
    etag: fields.ETag,
    modified: fields.LastModified,
    versionId: fields.VersionId,
    isLatest: fields.IsLatest === "true",
    isDeleted: element.localName === "DeleteMarker",
  };
}
