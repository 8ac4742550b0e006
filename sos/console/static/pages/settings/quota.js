/** The card with a bucket's usage and quota. */

import { admin, session } from "../../lib/api.js";
import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatCount } from "../../lib/format.js";
import { toast } from "../../lib/toast.js";
import { button, card, field, notice } from "../../lib/ui.js";
import { hasUsage, quotaBars } from "../buckets/usage.js";
import { select, stat, textInput } from "../shared/widgets.js";

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"].map((name, power) => [1024 ** power, name]);
const DEFAULT_UNIT = 1024 ** 3;

/** `describe()` fetches the bucket's current row. */
export function quotaCard(bucket, describe) {
  const body = h("div", { class: "stack" }, usage(bucket));
  const onclick = () =>
    quotaDialog(bucket, async () => {
      bucket = await describe();
      fill(body, usage(bucket));
    });
  const actions = session.is_root && button("Edit quota", { icon: "edit", onclick });
  const description = "A quota counts old versions and uploaded parts. Deletes always work.";
  return card({ title: "Usage and quota", description, actions }, body);
}

function usage(bucket) {
  if (!hasUsage(bucket)) return notice("info", "Usage needs permission to list the whole bucket.");
  const bars = quotaBars(bucket);
  const partBytes = bucket.upload_bytes > 0 && formatBytes(bucket.upload_bytes);
  return [
    bucket.is_counting && notice("info", "SOS is still counting the parts of unfinished uploads."),
    h(
      "div",
      { class: "stats" },
      stat("Objects", formatCount(bucket.objects)),
      stat("Size", formatBytes(bucket.bytes)),
      stat("Old versions", formatCount(bucket.versions)),
      stat("Unfinished uploads", formatCount(bucket.uploads), partBytes),
    ),
    bars.length > 0 ? h("div", { class: "grid" }, bars) : h("p", {}, "This bucket has no quota."),
    !session.is_root && h("p", { class: "hint" }, "Only the root key can change a quota."),
  ];
}

function quotaDialog({ name, quota }, onSaved) {
  // The largest unit that divides the quota, so that saving it unchanged does not round it.
  const unitBytes = quota.bytes
    ? UNITS.findLast(([bytes]) => quota.bytes % bytes === 0)[0]
    : DEFAULT_UNIT;
  const input = (value) => textInput({ inputmode: "decimal", placeholder: "No limit", value });
  const size = input(Number.isFinite(quota.bytes) ? quota.bytes / unitBytes : "");
  const unit = select(UNITS, { value: unitBytes });
  const objects = input(quota.objects ?? "");
  return formDialog({
    title: "Edit quota",
    content: [
      h("div", { class: "with-unit" }, field("Size limit", size), field("Unit", unit)),
      field("Object limit", objects, "Leave a field empty for no limit."),
    ],
    submitLabel: "Save",
    async submit() {
      const body = {
        name,
        bytes: limit(size, /^\d+(\.\d+)?$/, unit.value, "The size limit must be a number"),
        objects: limit(objects, /^\d+$/, 1, "The object limit must be a whole number"),
      };
      await admin("POST", "/buckets/quota", { body });
      await onSaved();
      toast("Saved the quota.");
    },
  });
}

/** Returns the limit in `input`, or null if the field is empty. */
function limit(input, pattern, factor, rule) {
  const text = input.value.trim();
  if (!text) return null;
  if (!pattern.test(text)) throw new Error(`${rule}, such as 100.`);
  const value = Math.round(text * factor);
  if (!Number.isSafeInteger(value)) throw new Error(`${text} is too large for a quota.`);
  return value;
}
