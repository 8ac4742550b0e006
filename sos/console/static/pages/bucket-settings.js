/** A bucket's settings, in groups. The page leaves out the cards that the login cannot use. */

import { ADMIN, administers } from "../lib/administration.js";
import { api, encodeQuery } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { formatPeriod } from "../lib/format.js";
import { disable, MIRROR_DELETION, permissions } from "../lib/permissions.js";
import { bucketHref, navigate } from "../lib/router.js";
import { s3 } from "../lib/s3.js";
import { bucketHeader, button, card, emptyState, load, notice } from "../lib/ui.js";
import { forgetEdits } from "../lib/unsaved.js";
import { deleteBucketDialog } from "./buckets/dialogs.js";
import { hasUsage } from "./buckets/usage.js";
import { changeFeedCard } from "./settings/change-feed.js";
import { CORS } from "./settings/cors.js";
import { encryptionCard } from "./settings/encryption.js";
import { EVENTS } from "./settings/events.js";
import { cardGroups, jumpToGroup } from "./settings/groups.js";
import { LIFECYCLE } from "./settings/lifecycle.js";
import { lifecyclePauseNotice } from "./settings/lifecycle-pause.js";
import { objectLockCard } from "./settings/object-lock.js";
import { summaryCard, whoCard } from "./settings/overview.js";
import { POLICY, policyCard } from "./settings/policy.js";
import { publicAccessCard } from "./settings/public-access.js";
import { quotaCard } from "./settings/quota.js";
import { rulesCard } from "./settings/rules.js";
import { TAGS } from "./settings/tags.js";
import { versioningCard } from "./settings/versioning.js";
import { WEBSITE, websiteCard } from "./settings/website.js";

/**
 * What the cards share.
 * @typedef {object} SettingsPage
 * @property {string} name The bucket's name.
 * @property {import("../lib/permissions.js").Permissions} may
 * @property {() => Promise<any>} describe Fetches the bucket's current row.
 * @property {AbortSignal} signal
 */

const MIRROR_NOTICE =
  "This bucket is a read-only mirror. The settings of its source take effect when it is promoted.";
const HIDDEN_HINT = "Settings that you have no access to are not shown.";

const OPERATIONS = [
  ...[POLICY, LIFECYCLE, CORS, EVENTS, TAGS].flatMap((kind) => Object.values(kind.operations)),
  ...Object.values(WEBSITE.operations),
  ...["GetBucketVersioning", "PutBucketVersioning"],
  ...["GetObjectLockConfiguration", "PutObjectLockConfiguration"],
  ...["GetBucketEncryption", "PutBucketEncryption"],
  "DeleteBucket",
];

export async function render(container, { bucket: name, group }, signal) {
  const content = h("div", { class: "stack settings" });
  fill(container, bucketHeader(name, "settings"), content);

  /** Returns the bucket's row, which has only a name if the key cannot list the bucket. */
  async function describe() {
    const { buckets } = await api("GET", `buckets?${encodeQuery({ name })}`, { signal });
    return buckets[0] ?? { name };
  }

  await load(content, async () => {
    const bucket = await describe();
    if (!bucket.created && (await isMissing(name, signal))) {
      const back = button("Show buckets", { href: "#/buckets" });
      return emptyState("search", "No such bucket", `There is no bucket named ${name}.`, back);
    }
    const may = await permissions({ bucket: name }, OPERATIONS, signal);
    return cards({ name, may, describe, signal }, bucket);
  });
  jumpToGroup(content, group);
}

/** @param {SettingsPage} page */
function cards(page, bucket) {
  const allows = (operation) => !page.may.reason(operation);
  const rules = (kind, onChange) => allows(kind.operations.get) && rulesCard(page, kind, onChange);
  const website = allows(WEBSITE.operations.get) ? websiteCard(page) : null;
  const refreshWith = (other) => Promise.all([other?.refresh(), website?.refresh()]);
  // Public access is a statement of the policy, so each card follows changes in the other.
  const hasAccess = "is_public" in bucket || allows(POLICY.operations.put);
  const access = hasAccess ? publicAccessCard(page, bucket, () => refreshWith(policy)) : null;
  const policy = allows(POLICY.operations.get) ? policyCard(page, () => refreshWith(access)) : null;
  const versioning = allows("GetBucketVersioning") ? versioningCard(page, bucket) : null;
  const lock =
    allows("GetObjectLockConfiguration") && objectLockCard(page, async () => versioning?.refresh());
  const feed = bucket.changes ? changeFeedCard(page, bucket.changes) : null;
  const mayDelete = administers(ADMIN.buckets) || allows("DeleteBucket");
  const groups = {
    Overview: [[summaryCard(page), whoCard(page)]],
    Storage: [
      [hasUsage(bucket) && quotaCard(bucket, page.describe)],
      [rules(LIFECYCLE), rules(TAGS)],
    ],
    "Data safety": [
      ["history_keep_s" in bucket && historyCard(bucket)],
      [versioning?.element, lock, allows("GetBucketEncryption") && encryptionCard(page)],
    ],
    Access: [[access?.element], [policy?.element]],
    Web: [[website?.element, rules(CORS)]],
    Events: [[rules(EVENTS, async () => feed?.refresh()), feed?.element]],
    Deletion: [[mayDelete && deleteCard(page, bucket.is_mirror)]],
  };
  return [
    administers(ADMIN.buckets) && bucket.account !== "root" && otherAccountNotice(bucket),
    bucket.is_mirror && notice("info", MIRROR_NOTICE),
    lifecyclePauseNotice(bucket),
    cardGroups(groups),
    !Object.values(groups).flat(2).every(Boolean) && h("p", { class: "hint" }, HIDDEN_HINT),
  ];
}

function otherAccountNotice({ account }) {
  const advice = "Most of its settings need a key of that account.";
  return notice("info", `This bucket belongs to the account ${account}. ${advice}`);
}

function isMissing(bucket, signal) {
  return s3("HEAD", { bucket, signal }).then(
    () => false,
    (error) => error.status === 404 || error.status === 400,
  );
}

function historyCard({ name, history_keep_s: keepS }) {
  return card({
    title: "History",
    description: keepS
      ? `Any delete or overwrite can be undone for ${formatPeriod(keepS)}.`
      : "Off. A history window lets you undo any delete or overwrite.",
    actions: button("Open history", { href: bucketHref(name, "snapshots") }),
  });
}

function deleteCard({ name, describe }, isMirror) {
  const onclick = async () => {
    const bucket = await describe().catch(() => ({ name }));
    if (!(await deleteBucketDialog(bucket))) return;
    forgetEdits();
    navigate("#/buckets");
  };
  const remove = button("Delete bucket", { icon: "trash", kind: "danger", onclick });
  return card({
    title: "Delete this bucket",
    description: "The bucket and its settings are removed permanently.",
    actions: disable(remove, isMirror ? MIRROR_DELETION : ""),
  });
}
