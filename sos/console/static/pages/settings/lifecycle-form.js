/** The form of one lifecycle rule. */

import { h } from "../../lib/dom.js";
import { xml } from "../../lib/s3.js";
import { field, notice } from "../../lib/ui.js";
import { pairRows } from "../shared/pair-rows.js";
import { select, textInput } from "../shared/widgets.js";
import { columns, group, numberInput, numberOf, option, showField, sizeField } from "./fields.js";
import { branch, leaf, textAt } from "./formats.js";
import { tagXml } from "./tags.js";

const MIB = 1024 ** 2;
const EXPIRATIONS = [
  ["keep", "Keep"],
  ["days", "Delete at an age"],
  ["date", "Delete from a date on"],
  ["markers", "Keep, but remove leftover delete markers"],
];
const DELETES_EXISTING =
  "A rule also deletes existing data. Without a prefix, size or tag, it covers the whole bucket.";

/** @param {Element} rule */
export function parseRule(rule) {
  const number = (name) => (textAt(rule, name) ? Number(textAt(rule, name)) : null);
  const pair = (tag) => [textAt(tag, "Key"), textAt(tag, "Value")];
  return {
    name: textAt(rule, "ID"),
    isEnabled: textAt(rule, "Status") === "Enabled",
    prefix: textAt(rule, "Prefix"),
    tags: [...rule.querySelectorAll("Tag")].map(pair),
    largerThan: number("ObjectSizeGreaterThan"),
    smallerThan: number("ObjectSizeLessThan"),
    days: number("Expiration > Days"),
    date: textAt(rule, "Expiration > Date").split("T")[0],
    removesMarkers: textAt(rule, "ExpiredObjectDeleteMarker") === "true",
    oldDays: number("NoncurrentDays"),
    oldKept: number("NewerNoncurrentVersions"),
    abortDays: number("DaysAfterInitiation"),
  };
}

export function lifecycleForm(element) {
  const rule = parseRule(element);
  const name = textInput({ required: true, value: rule.name });
  const enabled = option("The rule is enabled", rule.isEnabled);
  const [filter, expiration, cleanup] = [filterPart(rule), expirationPart(rule), cleanupPart(rule)];

  function read() {
    const actions = expiration.read() + cleanup.read();
    if (!actions) throw new Error("Choose at least one thing that the rule deletes.");
    const status = leaf("Status", enabled.input.checked ? "Enabled" : "Disabled");
    return xml("Rule", leaf("ID", name.value), filter.read(), status, actions);
  }

  const content = [
    field("Name", name),
    group("Which objects", filter.content),
    group("What to delete", expiration.content, cleanup.content),
    notice("warning", DELETES_EXISTING),
    enabled.element,
  ];
  return { content, read };
}

function filterPart(rule) {
  const prefix = textInput({ placeholder: "The whole bucket", value: rule.prefix });
  const larger = sizeField("Larger than", rule.largerThan, MIB);
  const smaller = sizeField("Smaller than", rule.smallerThan, MIB);
  const tags = pairRows("Tag", rule.tags);

  function read() {
    const conditions = [
      leaf("Prefix", prefix.value || null),
      ...tags.read().map(tagXml),
      leaf("ObjectSizeGreaterThan", larger.read()),
      leaf("ObjectSizeLessThan", smaller.read()),
    ].filter(Boolean);
    if (conditions.length > 1) return xml("Filter", xml("And", conditions));
    // minio-py cannot read a Filter without a condition.
    return xml("Filter", conditions[0] ?? leaf("Prefix", ""));
  }

  const content = [
    field("Prefix", prefix),
    columns(larger.element, smaller.element),
    h("fieldset", {}, h("legend", {}, "With all of these tags"), tags.element),
  ];
  return { content, read };
}

function expirationPart(rule) {
  const kind = (rule.days && "days") || (rule.date && "date") || (rule.removesMarkers && "markers");
  const choice = select(EXPIRATIONS, { value: kind || "keep", onchange: show });
  const days = numberInput(rule.days, { required: true });
  const date = h("input", { type: "date", required: true, max: "9999-12-31", value: rule.date });
  const fields = columns(
    field("Current objects", choice),
    field("Age in days", days),
    field("Date (UTC)", date),
  );

  function show() {
    showField(days, choice.value === "days");
    showField(date, choice.value === "date");
  }

  function read() {
    return branch(
      "Expiration",
      leaf("Days", numberOf(days)),
      leaf("Date", choice.value === "date" ? `${date.value}T00:00:00.000Z` : null),
      leaf("ExpiredObjectDeleteMarker", choice.value === "markers" ? "true" : null),
    );
  }

  show();
  return { content: fields, read };
}

function cleanupPart(rule) {
  const oldDays = numberInput(rule.oldDays, { placeholder: "Never" });
  const oldKept = numberInput(rule.oldKept, { placeholder: "None", max: 100 });
  const abortDays = numberInput(rule.abortDays, { placeholder: "Never" });

  function read() {
    if (oldKept.value && !oldDays.value) {
      throw new Error("Enter after how many days the other old versions are deleted.");
    }
    const versions = branch(
      "NoncurrentVersionExpiration",
      leaf("NoncurrentDays", numberOf(oldDays)),
      leaf("NewerNoncurrentVersions", numberOf(oldKept)),
    );
    const uploads = leaf("DaysAfterInitiation", numberOf(abortDays));
    return versions + branch("AbortIncompleteMultipartUpload", uploads);
  }

  const content = columns(
    field("Delete old versions after", oldDays, "Days since they were replaced"),
    field("But keep the newest", oldKept, "Old versions of each object"),
    field("Abort uploads after", abortDays, "Days since they began"),
  );
  return { content, read };
}
