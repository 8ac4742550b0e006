/**
 * The one dialog that restores objects from versions, snapshots and the history.
 * An item is {key, size, earlier, replaced}. It replaces only the object that the user was shown.
 */

import { h } from "../lib/dom.js";
import { formatExactTime } from "../lib/format.js";
import { permissions } from "../lib/permissions.js";
import { field, notice } from "../lib/ui.js";
import { select } from "../pages/shared/widgets.js";
import { chunks, isRefusal, runBulkAction } from "./bulk.js";
import { copyObject } from "./copy.js";
import { BATCH_KEYS, deleteVersions } from "./delete.js";
import { restorableIn } from "./earlier.js";
import { findObjects, objectsIn } from "./listing.js";
import { writeCondition } from "./object.js";
import { overwriteChoice, SUSPENDED_WARNING } from "./overwrite.js";
import { hiddenNotice, retentionOf } from "./retention.js";

const COPIES_AT_ONCE = 4;
const HOUR_MS = 3_600_000;
const AGES_MS = [
  [Infinity, "At any time"],
  [HOUR_MS / 6, "In the last 10 minutes"],
  [HOUR_MS, "In the last hour"],
  [24 * HOUR_MS, "In the last 24 hours"],
  [7 * 24 * HOUR_MS, "In the last 7 days"],
];
const AGE_HINT = "Each object returns as it was before its last change. Nothing is deleted.";
const UNDATED_HINT = " A change that only a snapshot shows has no time, and needs “At any time”.";
const CHANGED = "The object has changed in the meantime, so it was left as it is.";
const GONE = "The earlier content has expired or was removed in the meantime.";

/** Undoes the last deletion or overwrite of entries of `listRestorable`, and within its folders. */
export function restoreEntries({ bucket, hidden: known }, entries) {
  const hidden = new Set(entries.some(({ isFolder }) => isFolder) ? [] : known);
  async function* find(signal) {
    for await (const page of restorableIn(bucket, entries, hidden, signal)) {
      yield page
        .filter(({ earlier }) => earlier)
        .map((entry) => toItem(entry.earlier, entry.isDeleted ? null : entry));
    }
  }
  return restore(bucket, entries, find, hidden);
}

export function restoreFromSnapshot({ bucket, alias }, entries) {
  return restore(bucket, entries, async function* (signal) {
    for await (const page of objectsIn(alias, entries, signal)) {
      yield await withCurrent(bucket, page.map((each) => ({ ...each, bucket: alias })), signal);
    }
  });
}

export function restoreEarlier(bucket, earlier) {
  return restore(bucket, [earlier], async function* (signal) {
    yield await withCurrent(bucket, [earlier], signal);
  });
}

function toItem(earlier, replaced) {
  return { key: earlier.key, size: earlier.size, earlier, replaced };
}

async function withCurrent(bucket, sources, signal) {
  const current = await findObjects(bucket, sources.map(({ key }) => key), signal);
  return sources.map((earlier) => toItem(earlier, current.get(earlier.key)));
}

function restore(bucket, entries, find, hidden = new Set()) {
  const isOneObject = entries.length === 1 && !entries[0].isFolder;
  return runBulkAction(entries, {
    verb: "Restore",
    past: "Restored",
    needsAll: true,
    find,
    async review(items, signal) {
      const caveat = hiddenNotice([...hidden]);
      return { caveat, ...(await review(bucket, items, isOneObject, signal)) };
    },
    apply: (items, signal) => apply(bucket, items, signal),
  });
}

async function review(bucket, items, isOneObject, signal) {
  const retention = await retentionOf(bucket, signal);
  const existing = items.map(({ replaced }) => replaced).filter(Boolean);
  const choice = await overwriteChoice(existing, retention, isOneObject);
  const age = select(AGES_MS);
  const isDated = ({ earlier }) => earlier.replacedMs;
  const hint = AGE_HINT + (items.every(isDated) ? "" : UNDATED_HINT);
  const modified = isOneObject && items[0]?.earlier.modified;
  return {
    content: [
      modified && h("p", {}, `The content of ${formatExactTime(modified)} becomes current.`),
      !isOneObject && items.some(isDated) && field("Deleted or overwritten", age, hint),
      choice.content,
      retention.versioning === "Suspended" && notice("warning", SUSPENDED_WARNING),
    ],
    includes: ({ earlier, replaced }) =>
      (!replaced || choice.replaces()) &&
      Date.now() - (earlier.replacedMs ?? 0) < Number(age.value),
  };
}

/**
 * Removing delete markers needs no quota and keeps ACLs, so it is preferred to a copy. The marker
 * "null" is never removed, because a write can replace it with an object of the same version id.
 */
async function* apply(bucket, items, signal) {
  const may = await permissions({ bucket, key: items[0].key }, ["DeleteObjectVersion"], signal);
  const needsCopy = ({ earlier: { markers } }) =>
    !markers || may.reason("DeleteObjectVersion") || markers.some((m) => m.versionId === "null");
  for (const batch of chunks(items.filter((item) => !needsCopy(item)), BATCH_KEYS)) {
    yield { count: batch.length, failures: await removeMarkers(bucket, batch) };
  }
  for (const batch of chunks(items.filter(needsCopy), COPIES_AT_ONCE)) {
    const failures = await Promise.all(batch.map((item) => copyBack(bucket, item, signal)));
    yield { count: batch.length, failures: failures.flat() };
  }
}

/** Checks the result, because removing a marker also succeeds after a purge or a new write. */
async function removeMarkers(bucket, items) {
  const refusals = await deleteVersions(bucket, items.flatMap(({ earlier }) => earlier.markers));
  const reasons = new Map(refusals.map(({ key, message }) => [key, message]));
  const current = await findObjects(bucket, items.map(({ key }) => key));
  return items
    .filter(({ key, earlier }) => current.get(key)?.etag !== earlier.etag)
    .map(({ key }) => ({ key, message: reasons.get(key) ?? (current.has(key) ? CHANGED : GONE) }));
}

async function copyBack(bucket, { key, earlier, replaced }, signal) {
  try {
    await copyObject(earlier, { bucket, key }, { headers: writeCondition(replaced), signal });
    return [];
  } catch (error) {
    if (!isRefusal(error)) throw error;
    // The source is read with HEAD, so NoSuchKey is about the object to be replaced.
    if (error.status === 412 || error.code === "NoSuchKey") return [{ key, message: CHANGED }];
    return [{ key, message: error.status === 404 ? GONE : error.message }];
  }
}
