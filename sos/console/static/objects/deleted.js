/**
 * Restores or purges the deleted objects of a bucket with versioning.
 *
 * While versioning is suspended, each write replaces the version "null". A request to delete that
 * version could therefore hit an object that has just been written, and is never sent.
 */

import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { field, notice } from "../lib/ui.js";
import { select } from "../pages/shared/widgets.js";
import { chunks, isRefusal, runBulkAction, sizeOf } from "./bulk.js";
import { copyObject } from "./copy.js";
import { BATCH_KEYS, deleteAll } from "./delete.js";
import { historiesIn, versioningOf } from "./listing.js";
import { writeCondition } from "./object.js";

const HOUR_MS = 3_600_000;
const AGES_MS = [
  [Infinity, "At any time"],
  [HOUR_MS / 6, "In the last 10 minutes"],
  [HOUR_MS, "In the last hour"],
  [24 * HOUR_MS, "In the last 24 hours"],
  [7 * 24 * HOUR_MS, "In the last 7 days"],
];
const CHANGED = "The object has been restored or written in the meantime.";
const NEEDS_VERSIONING = "A “null” version can be purged only if versioning is known to be on.";

const isNull = ({ versionId }) => versionId === "null";

/** Brings back the newest version of each deleted object, by removing the markers above it. */
export function restoreEntries(bucket, entries) {
  return runBulkAction(entries, {
    verb: "Restore",
    past: "Restored",
    async *find(signal) {
      for await (const histories of historiesIn(bucket, entries, signal)) {
        yield histories.flatMap((versions) => {
          const depth = versions.findIndex((version) => !version.isDeleted);
          return depth > 0 ? [{ ...versions[depth], markers: versions.slice(0, depth) }] : [];
        });
      }
    },
    async review() {
      const age = select(AGES_MS);
      const hint = "Each object returns with its newest version. Existing objects do not change.";
      return {
        content: field("Objects that were deleted", age, hint),
        includes: ({ markers }) => Date.now() - Date.parse(markers[0].modified) < Number(age.value),
      };
    },
    async *apply(objects, signal) {
      const needsCopy = ({ markers }) => markers.some(isNull);
      for (const batch of chunks(objects.filter((object) => !needsCopy(object)), BATCH_KEYS)) {
        const failures = await deleteVersions(bucket, batch.flatMap(({ markers }) => markers));
        yield { count: batch.length, failures };
      }
      for (const object of objects.filter(needsCopy)) {
        yield { count: 1, failures: await restoreByCopy({ bucket, ...object }, signal) };
      }
    },
  });
}

/** Removes every version of each deleted object for good. */
export function purgeEntries(bucket, entries) {
  return runBulkAction(entries, {
    verb: "Purge",
    past: "Purged",
    isDanger: true,
    async *find(signal) {
      for await (const histories of historiesIn(bucket, entries, signal)) {
        yield histories
          .filter(([latest]) => latest.isDeleted)
          .map((versions) => ({ key: versions[0].key, size: sizeOf(versions), versions }));
      }
    },
    async review(objects) {
      const count = objects.flatMap(({ versions }) => versions).filter((v) => !v.isDeleted).length;
      const loss = `This removes ${plural(count, "version")} for good, and cannot be undone.`;
      const kept = "Objects that are not deleted keep all their versions.";
      return { content: [notice("warning", loss), h("p", { class: "hint" }, kept)] };
    },
    apply: (objects, signal) => purge(bucket, entries, objects, signal),
  });
}

async function restoreByCopy(version, signal) {
  try {
    await copyObject(version, version, { headers: writeCondition(null), signal });
    return [];
  } catch (error) {
    if (!isRefusal(error)) throw error;
    return [{ key: version.key, message: error.status === 412 ? CHANGED : error.message }];
  }
}

/** Lists again just before each batch, because an object may have been restored since the count. */
async function* purge(bucket, entries, objects, signal) {
  const counted = new Map(objects.map(({ key, versions }) => [key, versions[0]]));
  const isVersioned = (await versioningOf(bucket)) === "Enabled";
  for await (const histories of historiesIn(bucket, entries, signal)) {
    const batch = histories.filter(([{ key }]) => counted.has(key));
    const failures = [];
    const purgeable = [];
    for (const versions of batch) {
      const [{ key, versionId, isDeleted }] = versions;
      if (!isDeleted || versionId !== counted.get(key).versionId) {
        failures.push({ key, message: CHANGED });
      } else if (!isVersioned && versions.some(isNull)) {
        failures.push({ key, message: NEEDS_VERSIONING });
      } else {
        purgeable.push(versions);
      }
      counted.delete(key);
    }
    failures.push(...(await deleteHistories(bucket, purgeable.flat())));
    yield { count: batch.length, failures };
    if (counted.size === 0) return;
  }
  yield { count: counted.size, failures: [] }; // These objects have no version left.
}

/** The markers go last, and stay above a locked version, so that no deleted object reappears. */
async function deleteHistories(bucket, versions) {
  const failures = await deleteVersions(bucket, versions.filter(({ isDeleted }) => !isDeleted));
  const kept = new Set(failures.map(({ key }) => key));
  const markers = versions.filter(({ key, isDeleted }) => isDeleted && !kept.has(key));
  return [...failures, ...(await deleteVersions(bucket, markers))];
}

/** Returns at most one failure for each key. */
async function deleteVersions(bucket, versions) {
  const ids = versions.map(({ key, versionId }) => ({ key, versionId }));
  const failures = await deleteAll(bucket, ids);
  return [...new Map(failures.map((failure) => [failure.key, failure])).values()];
}
