/** A bucket's settings. Each card loads on its own, because a key may have access to only some. */

import { ADMIN, administers } from "../lib/administration.js";
import { api, encodeQuery } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { disable, MIRROR_DELETION, permissions } from "../lib/permissions.js";
import { navigate } from "../lib/router.js";
import { s3 } from "../lib/s3.js";
import { bucketHeader, button, card, emptyState, load, notice } from "../lib/ui.js";
import { forgetEdits } from "../lib/unsaved.js";
import { deleteBucketDialog } from "./buckets/dialogs.js";
import { changeFeedCard } from "./settings/change-feed.js";
import { CORS } from "./settings/cors.js";
import { encryptionCard } from "./settings/encryption.js";
import { EVENTS } from "./settings/events.js";
import { LIFECYCLE } from "./settings/lifecycle.js";
import { lifecyclePauseNotice } from "./settings/lifecycle-pause.js";
import { objectLockCard } from "./settings/object-lock.js";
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

const OPERATIONS = [
  ...[POLICY, LIFECYCLE, CORS, EVENTS, TAGS].flatMap((kind) => Object.values(kind.operations)),
  ...Object.values(WEBSITE.operations),
  "PutBucketVersioning",
  "PutObjectLockConfiguration",
  "PutBucketEncryption",
  "DeleteBucket",
];

export async function render(container, { bucket: name }, signal) {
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
}

/** @param {SettingsPage} page */
function cards(page, bucket) {
  const pair = (...elements) => h("div", { class: "grid wide-columns" }, elements);
  const website = websiteCard(page);
  const refreshWith = (other) => Promise.all([other.refresh(), website.refresh()]);
  // Public access is a statement of the policy, so each card follows changes in the other.
  const access = publicAccessCard(page, bucket, () => refreshWith(policy));
  const policy = policyCard(page, () => refreshWith(access));
  const versioning = versioningCard(page, bucket);
  const feed = changeFeedCard(page, bucket.changes);
  return [
    administers(ADMIN.buckets) && bucket.account !== "root" && otherAccountNotice(bucket),
    bucket.is_mirror && notice("info", MIRROR_NOTICE),
    quotaCard(bucket, page.describe),
    pair(versioning.element, objectLockCard(page, versioning.refresh)),
    lifecyclePauseNotice(bucket),
    rulesCard(page, LIFECYCLE),
    pair(access.element, encryptionCard(page)),
    policy.element,
    website.element,
    rulesCard(page, CORS),
    rulesCard(page, EVENTS, feed.refresh),
    pair(rulesCard(page, TAGS), feed.element),
    deleteCard(page, bucket.is_mirror),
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

function deleteCard({ name, may, describe }, isMirror) {
  const onclick = async () => {
    const bucket = await describe().catch(() => ({ name }));
    if (!(await deleteBucketDialog(bucket))) return;
    forgetEdits();
    navigate("#/buckets");
  };
  const remove = button("Delete bucket", { icon: "trash", kind: "danger", onclick });
  const denial = administers(ADMIN.buckets) ? "" : may.reason("DeleteBucket");
  return card({
    title: "Delete this bucket",
    description: "The bucket and its settings are removed permanently.",
    actions: disable(remove, isMirror ? MIRROR_DELETION : denial),
  });
}
