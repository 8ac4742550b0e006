/** Lists an object's versions, and restores or deletes one. */

import { formDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { formatBytes, formatExactTime } from "../lib/format.js";
import { s3 } from "../lib/s3.js";
import { toast } from "../lib/toast.js";
import { badge, button, emptyState, iconButton, notice, progressBar, table } from "../lib/ui.js";
import { copyObject } from "./copy.js";
import { listVersions, versioningOf } from "./listing.js";
import { downloadLink, target } from "./object.js";

/** `onChange` is called after a version has been restored or deleted. */
export async function versionsTab({ bucket, key }, may, onChange) {
  const container = h("div", { class: "stack" });
  const versions = [];
  const versioning = await versioningOf(bucket);
  const actionsOf = (version) => actions({ bucket, ...version }, versioning, may, onChange);
  const columns = [
    { label: "Version", class: "grow", cell: describe },
    { label: "Size", class: "number", cell: (v) => (v.isDeleted ? "" : formatBytes(v.size)) },
    { label: "Actions", class: "actions", cell: actionsOf },
  ];

  async function loadMore(cursor) {
    const { entries, next } = await listVersions(bucket, key, cursor);
    versions.push(...entries);
    const onclick = async () => {
      more.disabled = true;
      await loadMore(next).catch((error) => toast(error.message, "danger"));
      more.disabled = false;
    };
    const more = button("Show older versions", { onclick });
    fill(container, table("Versions", columns, versions), next && more);
  }

  await loadMore();
  if (versions.length === 0) return emptyState("history", "No versions", "The object is gone.");
  const advice = "This bucket keeps no older versions. Turn on versioning in its settings.";
  return [versioning === "Off" && notice("info", advice), container];
}

function describe({ modified, versionId, isLatest, isDeleted }) {
  const badges = [isLatest && badge("Current", "accent"), isDeleted && badge("Delete marker")];
  return [
    h("div", { class: "row version-time" }, formatExactTime(modified), badges),
    h("div", { class: "mono muted version-id" }, versionId),
  ];
}

function actions(version, versioning, may, onChange) {
  const run = (action) => async () => {
    if (await action(version, versioning)) onChange();
  };
  const canRestore = !version.isLatest && !version.isDeleted;
  const restoreButton = button("Restore", { kind: "small", onclick: run(restore) });
  const download = iconButton("download", "Download version", downloadLink(version));
  const removeButton = iconButton("trash", "Delete version", { onclick: run(remove) });
  return h(
    "div",
    { class: "row version-actions" },
    canRestore && may.guard(restoreButton, "GetObjectVersion", "PutObject"),
    !version.isDeleted && may.guard(download, "GetObjectVersion"),
    may.guard(removeButton, "DeleteObjectVersion"),
  );
}

async function restore(version, versioning) {
  const progress = h("div", { class: "slot" });
  const onProgress = (fraction) => fill(progress, progressBar("Restore", fraction, 1));
  const warning = "Unless versioning is on, the copy replaces the version “null” for good.";
  const isRestored = await formDialog({
    title: "Restore this version?",
    content: [
      h("p", {}, `A copy of the version of ${formatExactTime(version.modified)} becomes current.`),
      versioning === "Enabled" ? h("p", {}, "All versions are kept.") : notice("warning", warning),
      progress,
    ],
    submitLabel: "Restore",
    submit: (signal) => copyObject(version, version, { signal, onProgress }),
  });
  if (isRestored) toast("Restored the version.");
  return isRestored;
}

async function remove(version) {
  const subject = version.isDeleted ? "delete marker" : "version";
  const isDeleted = await formDialog({
    title: `Delete this ${subject}?`,
    content: [
      h("p", {}, `The ${subject} of ${formatExactTime(version.modified)} is deleted for good.`),
      version.isLatest && h("p", {}, "The previous version, if there is one, becomes current."),
    ],
    submitLabel: "Delete",
    isDanger: true,
    submit: () => s3("DELETE", target(version)),
  });
  if (isDeleted) toast(`Deleted the ${subject}.`);
  return isDeleted;
}
