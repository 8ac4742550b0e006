/** Lists an object's versions and what snapshots and the history hold of it. */

import { formDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { formatBytes, formatExactTime } from "../lib/format.js";
import { s3 } from "../lib/s3.js";
import { toast } from "../lib/toast.js";
import { badge, button, emptyState, iconButton, notice, table } from "../lib/ui.js";
import { listPastOfKey, PAST, VERSIONS } from "./earlier.js";
import { ignoreDenial, listVersions } from "./listing.js";
import { downloadLink, target } from "./object.js";
import { restoreEarlier } from "./restore.js";
import { hiddenNotice, keptUntil, lossNotice, retentionOf, unknownVerdict } from "./retention.js";

const KEEPS_NOTHING = "This bucket keeps nothing older. Turn on versioning or a history window.";

const secondOf = ({ modified }) => Math.floor(Date.parse(modified) / 1000);
const showError = (error) => toast(error.message, "danger");

/** `onChange` is called after a version has been restored or deleted. */
export async function versionsTab({ bucket, key }, may, onChange) {
  const container = h("div", { class: "stack" });
  const [retention, versions, past] = await Promise.all([
    retentionOf(bucket),
    listVersions(bucket, key).catch(ignoreDenial),
    listPastOfKey(bucket, key),
  ]);
  const columns = [
    { label: "Version", class: "grow", cell: (row) => describe(row, retention) },
    { label: "Size", class: "number", cell: (v) => (v.isDeleted ? "" : formatBytes(v.size)) },
    { label: "Actions", class: "actions", cell: (row) => actions(bucket, row, may, onChange) },
  ];

  async function extend(listing, list) {
    if (!listing?.next) return;
    const { entries, next } = await list(bucket, key, listing.next);
    Object.assign(listing, { entries: [...listing.entries, ...entries], next });
  }

  function draw() {
    const rows = mergeRows(bucket, versions?.entries ?? [], past?.entries ?? []);
    const onclick = async () => {
      more.disabled = true;
      await extend(versions, listVersions).then(() => extend(past, listPastOfKey)).catch(showError);
      draw();
    };
    const more = button("Show older versions", { onclick });
    if (rows.length === 0) fill(container, emptyState("history", "No versions to show"));
    else fill(container, table("Versions", columns, rows), (versions?.next || past?.next) && more);
  }

  draw();
  const hasNoPast = retention.past?.snapshots.length === 0 && !retention.past.history;
  return [
    retention.versioning === "Off" && hasNoPast && notice("info", KEEPS_NOTHING),
    hiddenNotice([!versions && VERSIONS, !past && PAST].filter(Boolean)),
    container,
  ];
}

/** Returns the rows, newest first. An older version that the past also holds is one row. */
function mergeRows(bucket, versions, past) {
  const others = new Set(past);
  const rows = versions.map((version, index) => {
    const isSame = (each) => each.etag === version.etag && secondOf(each) === secondOf(version);
    const same = version.isLatest ? null : past.find(isSame);
    others.delete(same);
    return { ...same, ...version, bucket, replacedMs: Date.parse(versions[index - 1]?.modified) };
  });
  for (const earlier of others) {
    const index = rows.findIndex((row) => !row.isLatest && secondOf(row) < secondOf(earlier));
    rows.splice(index < 0 ? rows.length : index, 0, earlier);
  }
  return rows;
}

function describe(row, retention) {
  const { modified, versionId, isLatest, isDeleted, snapshot, expiresMs } = row;
  const badges = [
    isLatest && badge("Current", "accent"),
    isDeleted && badge("Delete marker"),
    snapshot && badge("Snapshot"),
    expiresMs && badge("History"),
  ];
  return [
    h("div", { class: "row version-time" }, formatExactTime(modified), badges),
    !isLatest && !isDeleted && h("div", { class: "hint" }, keptUntil(row, retention)),
    retention.versioning !== "Off" && h("div", { class: "mono muted version-id" }, versionId),
  ];
}

function actions(bucket, row, may, onChange) {
  const run = (action) => () =>
    action(bucket, row).then((isDone) => isDone && onChange(), showError);
  const read = row.versionId ? "GetObjectVersion" : "GetObject";
  const restoreButton = button("Restore", { kind: "small", onclick: run(restoreEarlier) });
  const download = iconButton("download", "Download version", downloadLink(row));
  const removeButton = iconButton("trash", "Delete version", { onclick: run(remove) });
  return h(
    "div",
    { class: "row version-actions" },
    !row.isLatest && !row.isDeleted && may.guard(restoreButton, read, "PutObject"),
    !row.isDeleted && may.guard(download, read),
    row.versionId && may.guard(removeButton, "DeleteObjectVersion"),
  );
}

async function remove(bucket, version) {
  const subject = version.isDeleted ? "delete marker" : "version";
  const isDeleted = await formDialog({
    title: `Delete this ${subject}?`,
    content: [
      h("p", {}, `The ${subject} of ${formatExactTime(version.modified)} will be deleted.`),
      version.isLatest && h("p", {}, "The previous version, if there is one, becomes current."),
      !version.isDeleted && (await consequence(bucket, version)),
    ],
    submitLabel: "Delete",
    isDanger: true,
    submit: () => s3("DELETE", target(version)),
  });
  if (isDeleted) toast(`Deleted the ${subject}.`);
  return isDeleted;
}

/** The history keeps an older version from the time of its replacement, not of its deletion. */
async function consequence(bucket, version) {
  const retention = await retentionOf(bucket);
  if (version.isLatest) return lossNotice({ ...retention, versioning: "Off" }, [version]);
  let page;
  do {
    page = await listPastOfKey(bucket, version.key, page?.next);
    if (!page) return notice("warning", unknownVerdict());
    const held = page.entries.find(({ etag }) => etag === version.etag);
    if (!held) continue;
    return notice("info", `Its content can still be restored. ${keptUntil(held, retention)}.`);
  } while (page.next);
  return notice("warning", "This cannot be undone.");
}
