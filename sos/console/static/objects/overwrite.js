/** Asks before an upload, a copy or a move replaces objects. */

import { formDialog } from "../lib/dialog.js";
import { fill, h, uniqueId } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { permissions } from "../lib/permissions.js";
import { notice } from "../lib/ui.js";
import { nameList } from "./bulk.js";
import { findObjects } from "./listing.js";
import { writeCondition } from "./object.js";
import { lossNotice, retentionOf } from "./retention.js";

export const SUSPENDED_WARNING =
  "Versioning is suspended, so each write replaces its key's version “null”.";

/** Returns the controls, and `replaces()`, which reads the choice. Skipping is the default. */
export async function overwriteChoice(existing, retention, isDecided = false) {
  if (existing.length === 0) return { content: null, replaces: () => false };
  const loss = await lossNotice(retention, existing);
  if (isDecided) {
    return { content: [h("p", {}, "It replaces the current object."), loss], replaces: () => true };
  }
  const name = uniqueId();
  const consequence = h("div", { class: "slot" });
  const onchange = () => fill(consequence, replace.checked && loss);
  const skip = h("input", { type: "radio", name, checked: true, onchange });
  const replace = h("input", { type: "radio", name, onchange });
  const content = [
    notice("warning", `This would replace ${plural(existing.length, "existing object")}.`),
    nameList(existing),
    h(
      "div",
      { class: "field", role: "radiogroup", "aria-label": "Existing objects" },
      h("label", { class: "check" }, skip, "Skip these names"),
      h("label", { class: "check" }, replace, "Replace the existing objects"),
    ),
    consequence,
  ];
  return { content, replaces: () => replace.checked };
}

/** Resolves to {key, file, condition, replaced} for each {key, file} that is still wanted. */
export async function confirmUploads(bucket, files) {
  const existing = await findObjects(bucket, files.map(({ key }) => key));
  const withCondition = (each) => ({ ...each, condition: writeCondition(existing.get(each.key)) });
  const fresh = files.filter(({ key }) => !existing.has(key)).map(withCondition);
  // An empty directory that exists already needs no upload.
  const taken = files
    .filter(({ key }) => existing.has(key) && !key.endsWith("/"))
    .map((each) => ({ ...each, replaced: existing.get(each.key) }));
  if (taken.length === 0) return fresh;

  const may = await permissions({ bucket, key: taken[0].key }, ["GetObject"]);
  const replaced = taken.map(({ key }) => existing.get(key));
  const choice = await overwriteChoice(replaced, await retentionOf(bucket));
  const isConfirmed = await formDialog({
    title: `Upload ${plural(files.length, "file")}?`,
    content: choice.content,
    submitLabel: "Continue",
    submit: () => true,
  });
  if (!isConfirmed) return [];
  if (!choice.replaces()) return fresh;
  // A condition on the ETag needs the permission to read.
  return [...fresh, ...(may.reason("GetObject") ? taken : taken.map(withCondition))];
}
