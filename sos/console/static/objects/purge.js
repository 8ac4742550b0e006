/** Removes the versions of deleted objects. The cluster refuses that for a restored object. */

import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { notice } from "../lib/ui.js";
import { chunks, runBulkAction, sizeOf } from "./bulk.js";
import { BATCH_KEYS, deleteVersions } from "./delete.js";
import { PAST, restorableIn } from "./earlier.js";
import { historiesIn } from "./listing.js";
import { unknownVerdict } from "./retention.js";

const IF_DELETED = { "x-sos-if-deleted": "true" };

export function purgeEntries(place, entries) {
  const { bucket } = place;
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
    review: (objects, signal) => review(place, entries, objects, signal),
    async *apply(objects) {
      for (const batch of chunks(objects, BATCH_KEYS)) {
        yield { count: batch.length, failures: await purge(bucket, batch) };
      }
    },
  });
}

async function review(place, entries, objects, signal) {
  const hidden = new Set(place.hidden);
  let heldCount = 0;
  for await (const page of restorableIn(place.bucket, entries, hidden, signal)) {
    heldCount += page.filter(({ isDeleted, isInPast }) => isDeleted && isInPast).length;
  }
  const held =
    `Snapshots or the history still hold ${plural(heldCount, "deleted object")}, which a purge ` +
    "does not erase. To erase them, delete those snapshots and turn the history off.";
  const count = objects.flatMap(({ versions }) => versions).filter((v) => !v.isDeleted).length;
  const verdict = hidden.has(PAST) ? unknownVerdict() : heldCount === 0 && "This cannot be undone.";
  return {
    caveat: heldCount > 0 && notice("info", held),
    content: [
      notice("warning", `This removes ${plural(count, "version")} for good. `, verdict),
      h("p", { class: "hint" }, "Objects that are not deleted keep all their versions."),
    ],
  };
}

/**
 * The oldest versions go first, so a restore between two requests finds the newest one.
 * The markers go last, and stay above a locked version, so that no deleted object reappears.
 */
async function purge(bucket, objects) {
  const versions = objects.flatMap((object) => object.versions.toReversed());
  const contents = versions.filter(({ isDeleted }) => !isDeleted);
  const failures = await deleteVersions(bucket, contents, IF_DELETED);
  const kept = new Set(failures.map(({ key }) => key));
  const markers = versions.filter(({ key, isDeleted }) => isDeleted && !kept.has(key));
  return [...failures, ...(await deleteVersions(bucket, markers, IF_DELETED))];
}
