/** The rules that send a bucket's events to webhooks. */

import { ADMIN, administers } from "../../lib/administration.js";
import { admin } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import * as ops from "../../lib/operations.js";
import { xml } from "../../lib/s3.js";
import { field, notice } from "../../lib/ui.js";
import { select, textInput } from "../shared/widgets.js";
import { chosen, columns, group, option } from "./fields.js";
import { branch, leaf, textAt, textsAt, XML_FORMAT } from "./formats.js";

// In each family, the first type includes the others.
const FAMILIES = [
  [
    ["s3:ObjectCreated:*", "Object created"],
    ["s3:ObjectCreated:Put", "Uploaded"],
    ["s3:ObjectCreated:CompleteMultipartUpload", "Uploaded in parts"],
    ["s3:ObjectCreated:Copy", "Copied or moved"],
  ],
  [
    ["s3:ObjectRemoved:*", "Object deleted"],
    ["s3:ObjectRemoved:Delete", "Deleted permanently"],
    ["s3:ObjectRemoved:DeleteMarkerCreated", "Deleted, version kept"],
  ],
  [
    ["s3:LifecycleExpiration:*", "Object expired"],
    ["s3:LifecycleExpiration:Delete", "Expired permanently"],
    ["s3:LifecycleExpiration:DeleteMarkerCreated", "Expired, version kept"],
  ],
  [
    ["s3:ObjectTagging:*", "Tags changed"],
    ["s3:ObjectTagging:Put", "Tags set"],
    ["s3:ObjectTagging:Delete", "Tags removed"],
  ],
];
const LABELS = Object.fromEntries(FAMILIES.flat());

/** @type {import("./rules.js").RulesKind} */
export const EVENTS = {
  title: "Events",
  noun: "notification configuration",
  description: "Tells a webhook when objects change.",
  subresource: "notification",
  emptyRoot: "NotificationConfiguration",
  operations: {
    get: "GetBucketNotificationConfiguration",
    put: "PutBucketNotificationConfiguration",
    remove: "PutBucketNotificationConfiguration",
  },
  ...XML_FORMAT,
  parents: ["NotificationConfiguration"],
  item: "rule",
  none: "This bucket sends no events.",
  blank: xml("QueueConfiguration", leaf("Event", "s3:ObjectCreated:*")),
  describe,
  form,
};

/** @param {Element} rule */
function parseRule(rule) {
  const destination = rule.localName.replace("Configuration", ""); // Queue, Topic or CloudFunction
  const pair = (filter) => [textAt(filter, "Name"), textAt(filter, "Value")];
  const filters = Object.fromEntries([...rule.querySelectorAll("FilterRule")].map(pair));
  return { destination, arn: textAt(rule, destination), types: textsAt(rule, "Event"), filters };
}

function webhookOf(arn) {
  const [, partition, , , name] = arn.split(":");
  return partition === "minio" ? `${name} (MinIO's format)` : name;
}

function describe(rule) {
  const { arn, types, filters } = parseRule(rule);
  const conditions = Object.entries(filters).map(([name, text]) => `the ${name} “${text}”`);
  const scope = conditions.length ? `Objects with ${conditions.join(" and ")}` : "The whole bucket";
  return { name: webhookOf(arn), lines: [scope, types.map((t) => LABELS[t] ?? t).join(" · ")] };
}

async function form(rule, signal) {
  const { destination, arn, types, filters } = parseRule(rule);
  const webhook = administers(ADMIN.buckets) ? await webhookChoice(arn, signal) : webhookInput(arn);
  const families = FAMILIES.map((family) => familyOptions(family, types));
  const prefix = textInput({ placeholder: "Any", value: filters.prefix });
  const suffix = textInput({ placeholder: "Any", value: filters.suffix });
  const id = textInput({ value: textAt(rule, "Id") });
  const filter = (name, { value }) =>
    value && xml("FilterRule", leaf("Name", name), leaf("Value", value));

  function read() {
    const events = chosen(families.flatMap((family) => family.options));
    if (events.length === 0) throw new Error("Select at least one event.");
    return xml(
      rule.localName,
      leaf("Id", id.value),
      leaf(destination, webhook.read()),
      events.map((type) => leaf("Event", type)),
      branch("Filter", branch("S3Key", filter("prefix", prefix), filter("suffix", suffix))),
    );
  }

  const events = h("div", { class: "grid families" }, families.map(({ element }) => element));
  const content = [
    columns(webhook.content, field("Rule ID (optional)", id)),
    group("Which events", events),
    group("Which objects", columns(field("Prefix", prefix), field("Suffix", suffix))),
  ];
  return { content, read };
}

function familyOptions(family, types) {
  const options = family.map(([type, label]) => option(label, types.includes(type), type));
  const [all, ...parts] = options;
  const followAll = () => {
    const { checked } = all.input;
    for (const { input } of parts) Object.assign(input, { checked, disabled: checked });
  };
  all.input.addEventListener("change", followAll);
  if (all.input.checked) followAll();
  return { options, element: h("div", { class: "family" }, options.map((each) => each.element)) };
}

async function webhookChoice(current, signal) {
  const { webhooks } = await admin(ops.LIST_WEBHOOKS, { signal });
  const arns = [...new Set([current, ...webhooks.map(({ arn }) => arn)])].filter(Boolean);
  const choice = select(arns.map((arn) => [arn, webhookOf(arn)]), { required: true });
  const link = h("a", { href: "#/webhooks" }, "Add a webhook");
  const content = field("Webhook", choice);
  if (arns.length === 0) content.append(notice("info", link, " first. The cluster has none."));
  return { content, read: () => choice.value };
}

/** Only administrators may list the webhooks. */
function webhookInput(current) {
  const input = textInput({ required: true, value: current });

  function read() {
    const text = input.value.trim();
    return text.startsWith("arn:") ? text : `arn:sos:sqs::${text}:webhook`;
  }

  return { content: field("Webhook", input, "Its name or ARN. Ask the cluster's operator."), read };
}
