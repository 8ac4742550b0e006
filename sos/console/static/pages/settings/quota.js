/** The card with a bucket's usage and quota. */

import { ADMIN, administers } from "../../lib/administration.js";
import { admin } from "../../lib/api.js";
import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes, formatCount } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { toast } from "../../lib/toast.js";
import { button, card, field, notice } from "../../lib/ui.js";
import { hasUsage, quotaBars, retainedHint } from "../buckets/usage.js";
import { stat } from "../shared/widgets.js";
import { numberInput, numberOf, sizeField } from "./fields.js";

const GIB = 1024 ** 3;

/** `describe()` fetches the bucket's current row. */
export function quotaCard(bucket, describe) {
  const body = h("div", { class: "stack" }, usage(bucket));
  const onclick = () =>
    quotaDialog(bucket, async () => {
      bucket = await describe();
      fill(body, usage(bucket));
    });
  const actions = administers(ADMIN.buckets) && button("Edit quota", { icon: "edit", onclick });
  const description =
    "A quota counts old versions and uploaded parts, but not history. Deletes always work.";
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
      stat("Size", formatBytes(bucket.bytes), retainedHint(bucket.retained_bytes)),
      stat("Old versions", formatCount(bucket.versions)),
      stat("Unfinished uploads", formatCount(bucket.uploads), partBytes),
    ),
    bars.length > 0 ? h("div", { class: "grid" }, bars) : h("p", {}, "This bucket has no quota."),
    !administers(ADMIN.buckets) && h("p", { class: "hint" }, "Only an administrator can change a quota."),
  ];
}

function quotaDialog({ name, quota }, onSaved) {
  const size = sizeField("Size limit", quota.bytes, GIB);
  const range = { min: 0, max: Number.MAX_SAFE_INTEGER };
  const objects = numberInput(quota.objects, { ...range, placeholder: "No limit" });
  return formDialog({
    title: "Edit quota",
    content: [size.element, field("Object limit", objects, "Leave a field empty for no limit.")],
    submitLabel: "Save",
    async submit() {
      const body = { name, bytes: size.read(), objects: numberOf(objects) };
      await admin(ops.SET_QUOTA, { body });
      await onSaved();
      toast("Saved the quota.");
    },
  });
}
