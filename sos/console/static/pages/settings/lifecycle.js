/** A bucket's lifecycle rules: their summary, and examples. */

import { formatBytes, plural } from "../../lib/format.js";
import { xml } from "../../lib/s3.js";
import { leaf, XML_FORMAT } from "./formats.js";
import { lifecycleForm, parseRule } from "./lifecycle-form.js";

/** @type {import("./rules.js").RulesKind} */
export const LIFECYCLE = {
  title: "Lifecycle",
  noun: "lifecycle configuration",
  description: "Deletes old objects, versions and unfinished uploads.",
  subresource: "lifecycle",
  absentCode: "NoSuchLifecycleConfiguration",
  operations: {
    get: "GetBucketLifecycleConfiguration",
    put: "PutBucketLifecycleConfiguration",
    remove: "DeleteBucketLifecycle",
  },
  ...XML_FORMAT,
  examples: () => ({
    "Delete logs/ after 30 days": example("logs", "logs/", xml("Expiration", leaf("Days", 30))),
    "Delete old versions after 90 days": example(
      "old-versions",
      "",
      xml("NoncurrentVersionExpiration", leaf("NoncurrentDays", 90)),
    ),
    "Abort uploads after 7 days": example(
      "unfinished-uploads",
      "",
      xml("AbortIncompleteMultipartUpload", leaf("DaysAfterInitiation", 7)),
    ),
  }),
  parents: ["LifecycleConfiguration"],
  item: "rule",
  none: "No object in this bucket expires.",
  blank: xml("Rule", leaf("Status", "Enabled")),
  describe(element) {
    const rule = parseRule(element);
    const lines = [scopeOf(rule), actionsOf(rule)];
    return { name: rule.name, lines, isDisabled: !rule.isEnabled };
  },
  form: lifecycleForm,
};

function example(id, prefix, action) {
  const scope = [leaf("ID", id), leaf("Status", "Enabled"), xml("Filter", leaf("Prefix", prefix))];
  return xml("LifecycleConfiguration", xml("Rule", scope, action));
}

function scopeOf({ prefix, tags, largerThan, smallerThan }) {
  const conditions = [
    prefix && `with the prefix “${prefix}”`,
    ...tags.map(([name, value]) => `tagged ${name}=${value}`),
    largerThan !== null && `larger than ${formatBytes(largerThan)}`,
    smallerThan !== null && `smaller than ${formatBytes(smallerThan)}`,
  ].filter(Boolean);
  return conditions.length > 0 ? `Objects ${conditions.join(", ")}` : "The whole bucket";
}

function actionsOf({ days, date, removesMarkers, oldDays, oldKept, abortDays }) {
  const after = (count) => (count ? ` after ${plural(count, "day")}` : "");
  const except = oldKept ? `, except the newest ${oldKept}` : "";
  const actions = [
    days && `Deletes objects${after(days)}.`,
    date && `Deletes objects from ${date} (UTC) on.`,
    removesMarkers && "Removes delete markers that hide no version.",
    (oldDays || oldKept) && `Deletes old versions${after(oldDays)}${except}.`,
    abortDays && `Aborts unfinished uploads${after(abortDays)}.`,
  ];
  return actions.filter(Boolean).join(" ") || "Deletes nothing.";
}
