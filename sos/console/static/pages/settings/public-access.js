/** The card that lets anyone read a bucket, or a prefix of it, without a key. */

import { ADMIN, administers } from "../../lib/administration.js";
import { admin, api } from "../../lib/api.js";
import { exposureBadge } from "../../lib/bucket-labels.js";
import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import * as ops from "../../lib/operations.js";
import { badge, button, card, field, notice } from "../../lib/ui.js";
import { attempt, textInput } from "../shared/widgets.js";

const STILL_PUBLIC = "The bucket is still public. Remove the grants above to make it private.";

/** Returns {element, refresh}. `bucket` is the bucket's row when the page opens. */
export function publicAccessCard({ may, describe }, bucket, onChange) {
  const [state, failure] = [h("div"), h("div", { class: "slot" })];
  const explanation = h("div", { class: "muted" });
  const open = button("", { onclick: makePublic });
  const close = button("Make private", {
    icon: "lock",
    onclick: () => attempt(close, failure, makePrivate),
  });

  function show() {
    const isKnown = typeof bucket.is_public === "boolean";
    fill(state, isKnown && (exposureBadge(bucket) || badge("Private")));
    fill(explanation, isKnown ? explain(bucket) : "You may not see who has access.");
    fill(open, icon("globe"), bucket.is_public ? "Publish more" : "Make public");
    close.hidden = bucket.is_public === false && bucket.exposure !== "public objects";
  }

  async function refresh() {
    bucket = await describe();
    show();
  }

  async function change(isPublic, prefix) {
    const { name } = bucket;
    const body = isPublic ? { name, prefix } : { name };
    // Through S3, an administrator could not change the buckets of other accounts.
    await (administers(ADMIN.buckets)
      ? admin(isPublic ? ops.MAKE_PUBLIC : ops.MAKE_PRIVATE, { body })
      : api("POST", "public", { body: { bucket: name, is_public: isPublic, prefix } }));
    const ignoreDenial = (error) => error.status === 403 || Promise.reject(error);
    await Promise.all([refresh(), onChange().catch(ignoreDenial)]);
  }

  async function makePrivate() {
    await change(false);
    if (bucket.exposure === "public") throw new Error(STILL_PUBLIC);
    open.focus();
  }

  function makePublic() {
    const prefix = textInput({ placeholder: "assets/" });
    const warning = "Anyone who can reach the cluster will be able to download these objects.";
    formDialog({
      title: "Make public",
      content: [
        notice("warning", warning),
        field("Prefix (optional)", prefix, "Leave this empty to publish the whole bucket."),
      ],
      submitLabel: "Make public",
      submit: () => change(true, prefix.value),
    });
  }

  if (!administers(ADMIN.buckets)) {
    may.guard(open, "PutBucketPolicy");
    // Depending on its other statements, the policy is either replaced or deleted.
    if (may.reason("DeleteBucketPolicy")) may.guard(close, "PutBucketPolicy");
  }
  show();
  const buttons = h("div", { class: "row" }, open, close);
  const element = card({ title: "Public access", actions: state }, explanation, failure, buttons);
  return { element, refresh };
}

function explain(bucket) {
  const { exposure, exposure_text: text, public_grants: grants } = bucket;
  if (exposure === "private") return "Reading an object needs a key or a presigned link.";
  if (!grants) return "You may not see the policy or the ACL that can make this bucket public.";
  const items = grants.map((grant) => h("li", {}, visible(grant)));
  return [
    `This bucket is ${visible(text)}. `,
    items.length > 0 && ["Public grants:", h("ul", { class: "grants" }, items)],
  ];
}
