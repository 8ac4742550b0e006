/**
 * A bucket's snapshots. The route's `task` is a rollback or fork to report on. With `key`, the page
 * lists only the snapshots that hold this key.
 */

import { fill, h, keepingFocus } from "../lib/dom.js";
import { formatBytes, formatExactTime, formatPeriod, visible } from "../lib/format.js";
import { disable, permissions } from "../lib/permissions.js";
import { bucketHref } from "../lib/router.js";
import { bucketHeader, button, emptyState, errorState, iconButton, notice } from "../lib/ui.js";
import { creatorCell, creatorNames } from "../snapshots/creators.js";
import { createDialog, deleteDialog, scheduleDialog, windowDialog } from "../snapshots/dialogs.js";
import { diffDialog } from "../snapshots/diff.js";
import { listSnapshots } from "../snapshots/requests.js";
import { followTask, forkDialog, rollbackDialog } from "../snapshots/tasks.js";
import { filteredTable } from "./shared/filtered-table.js";
import { stat } from "./shared/widgets.js";

const OPERATIONS = [
  ...["CreateSnapshot", "DeleteSnapshot", "DiffSnapshots", "RollbackBucket", "ForkBucket"],
  ...["PutBucketHistory", "PutSnapshotSchedule", "ListSnapshots", "ListPastObjects"],
];
const DENIED = "You may not list these snapshots";

export async function render(container, { bucket, task, key }, signal) {
  const [may, creators] = await Promise.all([
    permissions({ bucket }, OPERATIONS, signal),
    creatorNames(signal),
  ]);
  const [tasks, content] = [h("div", { class: "stack slot" }), h("div", { class: "stack" })];
  /** @type {any} The last answer of `listSnapshots`. */
  let state = { tasks: [] };

  async function refresh() {
    try {
      state = await listSnapshots(bucket, signal, key);
      const rows = state.snapshots.map((snapshot) => ({ bucket, ...snapshot }));
      const caveat = state.history && " The history window may hold it, too.";
      const scope = key && notice("info", `Showing snapshots that hold ${visible(key)}.`, caveat);
      const table = list(rows, key, control, creators);
      keepingFocus(content, () => fill(content, figures(state), scope, table));
    } catch (error) {
      if (error.status !== 403) {
        fill(content, errorState(error, refresh));
        return;
      }
      // A right on some folders looks as if it might allow a fork, which needs the whole bucket.
      if (!key && !may.reason("ForkBucket")) disable(fork, `${DENIED}, so you cannot fork them.`);
      fill(content, deniedState(bucket, may));
    }
  }

  /** Makes `element` open a dialog, unless the login may not use `operation`. */
  function control(element, operation, open) {
    element.addEventListener("click", async () => (await open(bucket, state)) && refresh());
    return may.guard(element, operation);
  }

  const fork = button("Fork bucket");
  const create = button("Create snapshot", { icon: "plus", kind: "primary" });
  const actions = [
    control(button("History window"), "PutBucketHistory", windowDialog),
    control(button("Schedule"), "PutSnapshotSchedule", scheduleDialog),
    control(fork, "ForkBucket", () => forkDialog(bucket)),
    control(create, "CreateSnapshot", createDialog),
  ];
  await refresh();
  fill(container, bucketHeader(bucket, "snapshots", actions), tasks, content);
  for (const id of new Set([task, ...state.tasks.map(({ id }) => id)].filter(Boolean))) {
    followTask(tasks.appendChild(h("div", { role: "status" })), bucket, id, signal).then(refresh);
  }
}

function deniedState(bucket, may) {
  const cause =
    may.reason("ListSnapshots").replaceAll("`", "") ||
    "That needs the permission sos:ReadSnapshot for the whole bucket.";
  if (may.reason("ListPastObjects")) {
    return emptyState("lock", DENIED, `${cause} Ask an administrator for a file from a snapshot.`);
  }
  const instead = "To get a file back, open your folder with its deleted objects shown.";
  const link = button("Show deleted objects", { href: bucketHref(bucket, "objects", { deleted: 1 }) });
  return emptyState("lock", DENIED, `${cause} ${instead}`, link);
}

function figures({ retained_bytes: bytes, history, schedule }) {
  const since = history && `Reaches back to ${formatExactTime(history.since_ms)}`;
  const kept = schedule && `Keeps the newest ${schedule.keep}`;
  return h(
    "div",
    { class: "stats tiles" },
    stat("Retained", formatBytes(bytes), "Logical size of past objects"),
    stat("History window", history ? formatPeriod(history.keep_s) : "Off", since),
    stat("Schedule", schedule ? `Every ${formatPeriod(schedule.every_s)}` : "Off", kept),
  );
}

function list(rows, object, control, creators) {
  if (rows.length === 0) {
    const text = "A snapshot keeps the objects as they are now, and copies no data.";
    return h("div", { class: "card" }, emptyState("history", "No snapshots", text));
  }
  const link = ({ bucket, name, time_ms: timeMs }) => [
    h("a", { href: bucketHref(bucket, "objects", { snapshot: name, object }) }, name),
    h("div", { class: "hint snapshot-time" }, formatExactTime(timeMs)),
  ];
  const actions = (row) => {
    const action = (icon, verb, operation, open) =>
      control(iconButton(icon, `${verb} ${row.name}`), operation, open);
    return [
      action("search", "Changes since", "DiffSnapshots", () => diffDialog(row, rows)),
      action("history", "Roll back to", "RollbackBucket", () => rollbackDialog(row)),
      action("copy", "Fork", "ForkBucket", () => forkDialog(row.bucket, row.name)),
      action("trash", "Delete", "DeleteSnapshot", (_, state) => deleteDialog(row, state)),
    ];
  };
  const columns = [
    { label: "Name", class: "grow", cell: link },
    { label: "State of", class: "optional", cell: (row) => formatExactTime(row.time_ms) },
    { label: "Created by", class: "optional secondary", cell: (row) => creatorCell(row, creators) },
    { label: "Actions", class: "actions", cell: actions },
  ];
  return filteredTable({ noun: "snapshots", columns, rows, searchText: (row) => row.name });
}
