/** The actions on entries of a folder, which rows, the selection and the object panel share. */

import { openDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { formatBytes, formatCount, formatTime, plural } from "../lib/format.js";
import { permissions } from "../lib/permissions.js";
import { toast } from "../lib/toast.js";
import { button, facts, iconButton, notice } from "../lib/ui.js";
import { nameList, sizeOf } from "./bulk.js";
import { deleteEntries } from "./delete.js";
import { objectsIn } from "./listing.js";
import { purgeEntries } from "./purge.js";
import { restoreEntries, restoreFromSnapshot } from "./restore.js";
import { COPY, MOVE, transferEntries } from "./transfer.js";
import { downloadZip } from "./zip.js";

const OBJECT_OPERATIONS = [
  ...["GetObject", "PutObject", "DeleteObject", "PutObjectTagging"],
  ...["GetObjectVersion", "DeleteObjectVersion"],
];

/** `run(place, entries)` resolves to true if it may have changed something. */
const ACTIONS = {
  Count: { icon: "info", needs: [], run: ({ bucket }, entries) => showTotals(bucket, entries) },
  Download: {
    icon: "download",
    needs: ["GetObject"],
    run: ({ bucket, folder }, entries) => downloadZip(bucket, folder, entries),
  },
  Copy: {
    icon: "copy",
    needs: ["GetObject"],
    run: (place, entries) => transferEntries(COPY, place, entries),
  },
  Move: {
    icon: "folder-up",
    needs: ["GetObject", "DeleteObject"],
    run: (place, entries) => transferEntries(MOVE, place, entries),
  },
  Delete: {
    icon: "trash",
    needs: ["DeleteObject"],
    run: ({ bucket }, entries) => deleteEntries(bucket, entries),
  },
  Restore: { icon: "history", needs: ["GetObject", "PutObject"], run: restoreEntries },
  Purge: { icon: "close", needs: ["DeleteObjectVersion"], run: purgeEntries },
};

const SNAPSHOT_ACTIONS = {
  ...ACTIONS,
  Restore: {
    icon: "history",
    needs: ["GetObject", "PutObject"],
    run: ({ snapshot }, entries) => restoreFromSnapshot(snapshot, entries),
  },
};

/** Returns the names of the actions that write. A snapshot itself is read-only. */
export function writeActions({ snapshot }) {
  return snapshot ? ["Copy", "Restore"] : ["Copy", "Move", "Delete"];
}

export function folderPermissions(bucket, prefix, signal) {
  const operations = [...OBJECT_OPERATIONS, "ListObjectsV2"];
  return permissions({ bucket, prefix }, [...operations, "RollbackBucket"], signal);
}

export function objectPermissions({ bucket, key, snapshot }) {
  return permissions({ bucket: snapshot?.bucket ?? bucket, key }, OBJECT_OPERATIONS);
}

/**
 * Returns the button of an action, disabled if the login may not use it. `place` is
 * {bucket, folder, may, onChange}, and `entries()` returns or resolves to the entries to act on.
 * In a snapshot, `place` also has `snapshot`, and its `bucket` is the alias.
 * With deleted objects, it has `retention`, and `hidden` from `listRestorable`.
 * With the option `label`, the button shows only its icon.
 * @type {(name: string, place: any, entries: () => any, options?: Record<string, any>) => any}
 */
export function actionButton(name, place, entries, { label = "", text = name, ...rest } = {}) {
  const { icon, needs, run } = (place.snapshot ? SNAPSHOT_ACTIONS : ACTIONS)[name];
  const onclick = async () => {
    try {
      if (await run(place, await entries())) place.onChange();
    } catch (error) {
      toast(error.message, "danger");
    }
  };
  const attributes = { icon, onclick, ...rest };
  const control = label ? iconButton(icon, label, attributes) : button(text, attributes);
  // Removing a delete marker restores an object without reading or writing it.
  if (run === restoreEntries && !place.may.reason("DeleteObjectVersion")) return control;
  return place.may.guard(control, ...needs);
}

/** Counts the entries and everything below them. Closing the dialog stops the scan. */
async function showTotals(bucket, entries) {
  const closed = new AbortController();
  const figures = h("div", { class: "slot" });
  const spinner = h("div", { class: "row muted" }, h("i", { class: "spinner" }), "Counting…");
  const status = h("div", { role: "status" }, spinner);
  const close = button("Cancel", { onclick: () => dialog.close() });
  const content = [nameList(entries), figures, status];
  const dialog = openDialog({ title: "Count and size", content, actions: close });
  dialog.addEventListener("close", () => closed.abort());
  let [count, size, newest] = [0, 0, ""];
  try {
    for await (const objects of objectsIn(bucket, entries, closed.signal)) {
      count += objects.length;
      size += sizeOf(objects);
      for (const { modified } of objects) if (modified > newest) newest = modified;
      const totals = [
        ["Objects", formatCount(count)],
        ["Size", `${formatBytes(size)} (${plural(size, "byte")})`],
        ["Newest object", formatTime(newest)],
      ];
      fill(figures, facts(totals));
    }
    fill(status, h("p", { class: "hint" }, "This includes subfolders, but no older versions."));
  } catch (error) {
    fill(status, notice("danger", `The count is incomplete. ${error.message}`));
  }
  fill(close, "Done");
}
