/**
 * Finds what can be restored, whether a version, a snapshot or the history holds it.
 *
 * An earlier object is the source of a copy, {bucket, key, size, etag, modified, replacedMs}, with
 * its holders: `versionId`, `snapshot`, and `expiresMs` for the history.
 */

import { request } from "../snapshots/requests.js";
import { compareKeys } from "./keys.js";
import { ignoreDenial, listObjects, listWithDeleted } from "./listing.js";

export const VERSIONS = "versions";
export const PAST = "snapshots and history";

/** Lists the snapshots' and the history's objects. The entries count as deleted until merged. */
async function listPast(bucket, options) {
  const { prefix, delimiter, cursor, signal, scope = delimiter ? "folder" : "all" } = options;
  const page = await request("GET", bucket, "past", { prefix, scope, after: cursor }, signal);
  const entries = page.objects.map((row) => {
    const { key, size, etag, snapshot, replaced_ms: replacedMs, expires_ms: expiresMs } = row;
    const end = delimiter ? key.indexOf(delimiter, prefix.length) : -1;
    if (end >= 0) return { key: key.slice(0, end + 1), isFolder: true, isDeleted: true };
    const modified = new Date(row.modified_ms).toISOString();
    const source = { bucket: row.alias, key, size, etag, modified };
    const earlier = { ...source, snapshot, replacedMs, expiresMs };
    const deleted = replacedMs ? new Date(replacedMs).toISOString() : "";
    return { key, size, modified: deleted, isDeleted: true, earlier };
  });
  return { entries, next: page.next };
}

/** Returns {entries, next} with one key's earlier objects, or null if the listing is denied. */
export async function listPastOfKey(bucket, key, cursor) {
  let page = { entries: [], next: cursor };
  try {
    do page = await listPast(bucket, { prefix: key, scope: "key", cursor: page.next });
    while (page.next && page.entries.length === 0);
  } catch (error) {
    return ignoreDenial(error);
  }
  return { entries: page.entries.map(({ earlier }) => earlier), next: page.next };
}

/**
 * Like `listObjects`, but includes what was deleted. An entry that can be restored has `earlier`.
 * `hidden` names the listings that were denied. The cursor holds the rest of both merged listings.
 */
export async function listRestorable(bucket, { cursor, ...options }) {
  const hidden = new Set(cursor?.hidden);

  async function refill(rest, name, list, fallback) {
    if (rest && (rest.entries.length > 0 || !rest.next)) return rest;
    const query = { ...options, cursor: rest?.next };
    try {
      const { entries, next } = await (hidden.has(name) ? fallback : list)(bucket, query);
      return { entries: entries.sort((a, b) => compareKeys(a.key, b.key)), next };
    } catch (error) {
      if (error.status !== 403 || rest || hidden.has(name)) throw error;
      hidden.add(name);
      return refill(rest, name, list, fallback);
    }
  }

  const pages = await Promise.all([
    refill(cursor?.rests[0], VERSIONS, listWithDeleted, listObjects),
    refill(cursor?.rests[1], PAST, listPast, () => ({ entries: [], next: null })),
  ]);
  // A key is complete once each listing has reached it or has ended.
  const ends = pages.filter(({ next }) => next).map(({ entries }) => entries.at(-1)?.key ?? "");
  const isComplete = ({ key }) => ends.every((end) => compareKeys(key, end) <= 0);
  const merged = new Map(pages[0].entries.filter(isComplete).map((entry) => [entry.key, entry]));
  for (const past of pages[1].entries.filter(isComplete)) {
    const entry = merged.get(past.key) ?? past;
    merged.set(past.key, { ...entry, earlier: newer(entry.earlier, past.earlier), isInPast: true });
  }
  const rests = pages.map(({ entries, next }) => ({
    entries: entries.filter((entry) => !isComplete(entry)),
    next,
  }));
  const next = ends.length > 0 ? { rests, hidden } : null;
  return { entries: [...merged.values()], next, hidden: [...hidden].sort().reverse() };
}

function newer(version, past) {
  if (!version || !past) return version ?? past;
  if (version.etag === past.etag) return { ...past, ...version };
  return Date.parse(past.modified) > Date.parse(version.modified) ? past : version;
}

/** Like `objectsIn`, for entries of `listRestorable`. Adds denied listings to the set `hidden`. */
export async function* restorableIn(bucket, entries, hidden, signal) {
  yield entries.filter(({ isFolder }) => !isFolder);
  for (const { key: prefix } of entries.filter(({ isFolder }) => isFolder)) {
    let cursor;
    do {
      const page = await listRestorable(bucket, { prefix, cursor, signal });
      for (const name of page.hidden) hidden.add(name);
      yield page.entries;
      cursor = page.next;
    } while (cursor);
  }
}
