/** The list of buckets, with their usage and quotas. */

import { ADMIN, administers } from "../lib/administration.js";
import { api } from "../lib/api.js";
import { exposureBadge, mirrorLabels } from "../lib/bucket-labels.js";
import { fill, h } from "../lib/dom.js";
import { formatBytes, formatCount, formatTime, plural, visible } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { denials, disable, MIRROR_DELETION } from "../lib/permissions.js";
import { bucketHref } from "../lib/router.js";
import { badge, button, emptyState, iconButton, load, pageHeader } from "../lib/ui.js";
import { createBucketDialog, deleteBucketDialog, openBucketDialog } from "./buckets/dialogs.js";
import { hasUsage, quotaBars, retainedHint } from "./buckets/usage.js";
import { filteredTable } from "./shared/filtered-table.js";
import { stat } from "./shared/widgets.js";

export async function render(container, params, signal) {
  let { sort } = params;
  const content = h("div", { class: "stack" });
  const refresh = () => load(content, list);
  const create = async () => (await createBucketDialog()) && refresh();
  // Administrators create and delete buckets through the admin API, which S3 does not decide.
  const ask = async (questions) => (administers(ADMIN.buckets) ? [] : denials(questions, signal));
  const [createDenial] = await ask([{ operation: "CreateBucket" }]);
  const createButton = (label) =>
    disable(button(label, { icon: "plus", kind: "primary", onclick: create }), createDenial);

  async function remove(bucket) {
    await deleteBucketDialog(bucket);
    await refresh(); // A cancelled deletion may have removed objects, too.
  }

  function onSort(text) {
    sort = text;
    history.replaceState(null, "", `#/buckets?sort=${sort}`);
  }

  async function list() {
    const { buckets, may_list: mayList = true } = await api("GET", "buckets", { signal });
    if (!mayList && buckets.length === 0) {
      const text = "That needs s3:ListAllMyBuckets. You can still open a bucket that you may use.";
      const open = button("Open a bucket by name", { kind: "primary", onclick: openBucketDialog });
      return h("div", { class: "card" }, emptyState("lock", "You cannot list buckets", text, open));
    }
    if (buckets.length === 0) {
      const text = "A bucket holds objects. Create one, or open one that is shared with you.";
      const first = createButton("Create your first bucket");
      return h("div", { class: "card" }, emptyState("bucket", "No buckets yet", text, first));
    }
    const searchText = (bucket) => `${bucket.name} ${bucket.account ?? ""}`;
    const deletions = buckets.map(({ name }) => ({ operation: "DeleteBucket", bucket: name }));
    const reasons = await ask(deletions);
    const rows = buckets.map((bucket, index) => ({ ...bucket, deleteDenial: reasons[index] }));
    const options = { noun: "buckets", rows, searchText, sort, onSort };
    return [totals(buckets), filteredTable({ ...options, columns: columns(buckets, remove) })];
  }

  const actions = [
    button("Open bucket", { onclick: openBucketDialog }),
    createButton("Create bucket"),
  ];
  fill(container, pageHeader("Buckets", { actions }), content);
  await refresh();
}

function totals(buckets) {
  const counted = buckets.filter(hasUsage);
  const sum = (name) => counted.reduce((total, bucket) => total + (bucket[name] ?? 0), 0);
  return (
    counted.length > 0 &&
    h(
      "div",
      { class: "stats tiles" },
      stat("Buckets", formatCount(buckets.length)),
      stat("Objects", formatCount(sum("objects"))),
      stat("Size", formatBytes(sum("bytes")), retainedHint(sum("retained_bytes"))),
    )
  );
}

function columns(buckets, remove) {
  const objects = (bucket) => (hasUsage(bucket) ? formatCount(bucket.objects) : "–");
  const size = (bucket) =>
    hasUsage(bucket) ? h("a", { href: bucketHref(bucket.name, "usage") }, formatBytes(bucket.bytes)) : "–";
  const quota = (bucket) =>
    quotaBars(bucket)[0] ?? h("span", { class: "muted" }, hasUsage(bucket) ? "None" : "–");
  const created = (bucket) => h("span", { class: "muted" }, formatTime(bucket.created));
  const actions = (bucket) => [
    iconButton("settings", `Settings of ${bucket.name}`, {
      href: bucketHref(bucket.name, "settings"),
    }),
    disable(
      iconButton("trash", `Delete ${bucket.name}`, { onclick: () => remove(bucket) }),
      bucket.is_mirror ? MIRROR_DELETION : bucket.deleteDenial,
    ),
  ];
  const createdMs = ({ created }) => Date.parse(created);
  const hasAccounts = new Set(buckets.map((bucket) => bucket.account)).size > 1;
  return [
    { label: "Name", class: "grow", cell: nameCell, sort: "name", value: (bucket) => bucket.name },
    hasAccounts && { label: "Account", class: "optional", cell: (bucket) => bucket.account },
    { label: "Objects", class: "number optional", cell: objects, sort: "objects", value: (bucket) => bucket.objects },
    { label: "Size", class: "number", cell: size, sort: "size", value: (bucket) => bucket.bytes },
    { label: "Quota", class: "optional", cell: quota },
    { label: "Created", class: "optional secondary", cell: created, sort: "created", value: createdMs },
    { label: "Actions", class: "actions", cell: actions },
  ].filter(Boolean);
}

function nameCell(bucket) {
  const folderHref = (prefix) => bucketHref(bucket.name, "objects", { prefix });
  const folders = bucket.prefixes ?? [];
  return h(
    "div",
    { class: "row" },
    h("a", { class: "bucket-link", href: folderHref(folders[0]) }, icon("bucket"), bucket.name),
    folders.map((prefix) => h("a", { href: folderHref(prefix) }, visible(prefix))),
    mirrorLabels(bucket),
    bucket.exposure !== "unchecked" && exposureBadge(bucket),
    bucket.versioning === "enabled" && badge("Versioned"),
    bucket.snapshots > 0 && badge(plural(bucket.snapshots, "snapshot")),
    bucket.is_counting && badge("Counting…", "accent"),
    h("div", { class: "slot phone-only" }, quotaBars(bucket)[0]),
  );
}
