/** A bucket's settings. Each card loads on its own, because a key may have access to only some. */

import { api, encodeQuery } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { navigate } from "../lib/router.js";
import { s3 } from "../lib/s3.js";
import { bucketHeader, button, card, emptyState, load } from "../lib/ui.js";
import { forgetEdits } from "../lib/unsaved.js";
import { deleteBucketDialog } from "./buckets/dialogs.js";
import { CORS, LIFECYCLE, POLICY } from "./settings/documents.js";
import { editorCard } from "./settings/editor.js";
import { encryptionCard } from "./settings/encryption.js";
import { lifecyclePauseNotice } from "./settings/lifecycle-pause.js";
import { publicAccessCard } from "./settings/public-access.js";
import { quotaCard } from "./settings/quota.js";
import { versioningCard } from "./settings/versioning.js";

export async function render(container, { bucket: name }, signal) {
  const content = h("div", { class: "stack" });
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
    // Public access is a statement of the policy, so each card follows changes in the other.
    const access = publicAccessCard(bucket, describe, () => policy.refresh());
    const policy = editorCard(name, POLICY, signal, () => access.refresh());
    return [
      quotaCard(bucket, describe),
      h("div", { class: "grid wide-columns" }, versioningCard(name, signal), access.element),
      encryptionCard(name, describe, signal),
      policy.element,
      editorCard(name, CORS, signal).element,
      lifecyclePauseNotice(bucket),
      editorCard(name, LIFECYCLE, signal).element,
      deleteCard(name, describe),
    ];
  });
}

function isMissing(bucket, signal) {
  return s3("HEAD", { bucket, signal }).then(
    () => false,
    (error) => error.status === 404 || error.status === 400,
  );
}

function deleteCard(name, describe) {
  const onclick = async () => {
    const bucket = await describe().catch(() => ({ name }));
    if (!(await deleteBucketDialog(bucket))) return;
    forgetEdits();
    navigate("#/buckets");
  };
  return card({
    title: "Delete this bucket",
    description: "The bucket and its settings are removed permanently.",
    actions: button("Delete bucket", { icon: "trash", kind: "danger", onclick }),
  });
}
