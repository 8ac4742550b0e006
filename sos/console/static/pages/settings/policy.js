/** The card with the bucket's policy. */

import { formDialog } from "../../lib/dialog.js";
import { h } from "../../lib/dom.js";
import { s3, s3Xml, xml } from "../../lib/s3.js";
import { card, notice } from "../../lib/ui.js";
import { textEditor } from "./editor.js";
import { JSON_FORMAT, leaf } from "./formats.js";
import { section } from "./section.js";

function policy(statement) {
  return JSON.stringify({ Version: "2012-10-17", Statement: [statement] });
}

/** @type {import("./stored-document.js").DocumentKind} */
export const POLICY = {
  title: "Bucket policy",
  noun: "policy",
  description: "Grants or denies access to this bucket, in the JSON of S3 policies.",
  subresource: "policy",
  absentCode: "NoSuchBucketPolicy",
  operations: { get: "GetBucketPolicy", put: "PutBucketPolicy", remove: "DeleteBucketPolicy" },
  put: putPolicy,
  ...JSON_FORMAT,
  examples: (bucket) => ({
    "Public downloads below public/": policy({
      Effect: "Allow",
      Principal: "*",
      Action: "s3:GetObject",
      Resource: `arn:aws:s3:::${bucket}/public/*`,
    }),
    "Forbid deleting objects": policy({
      Effect: "Deny",
      Principal: "*",
      Action: ["s3:DeleteObject", "s3:DeleteObjectVersion"],
      Resource: `arn:aws:s3:::${bucket}/*`,
    }),
    "Require HTTPS for objects": policy({
      Effect: "Deny",
      Principal: "*",
      Action: "s3:*",
      Resource: `arn:aws:s3:::${bucket}/*`,
      Condition: { Bool: { "aws:SecureTransport": "false" } },
    }),
  }),
};

/** Returns {element, refresh}. */
export function policyCard(page, onChange) {
  const { element, state, refresh } = textEditor(page, POLICY, { onChange });
  const body = section(() => refresh().then(() => element));
  const { title, description } = POLICY;
  return { element: card({ title, description, actions: state }, body), refresh };
}

/** A new bucket blocks public policies, so saving one needs the user's consent. */
async function putPolicy(request) {
  try {
    await s3("PUT", request);
  } catch (error) {
    if (error.details?.BlockedBy !== "BlockPublicPolicy") throw error;
    const isSaved = await formDialog({
      title: "Allow a public policy?",
      content: [
        notice("warning", "This policy grants access to anyone who can reach the cluster."),
        h("p", {}, "The bucket blocks such policies. Saving lifts the block, also for later ones."),
      ],
      submitLabel: "Allow and save",
      isDanger: true,
      submit: () => putPublicPolicy(request),
    });
    if (!isSaved) throw new DOMException("The user cancelled.", "AbortError");
  }
}

/** Leaving the page does not abort these steps. */
async function putPublicPolicy({ bucket, query, body }) {
  const block = { bucket, query: { publicAccessBlock: "" } };
  const original = await s3Xml("GET", block);
  const putBlockWithout = (...lifted) => {
    const flags = [...original.children].map(({ localName, textContent }) =>
      leaf(localName, lifted.includes(localName) ? "false" : textContent),
    );
    return s3("PUT", { ...block, body: xml(original.localName, flags) });
  };
  await putBlockWithout("BlockPublicPolicy");
  try {
    await s3("PUT", { bucket, query, body });
  } catch (error) {
    await putBlockWithout();
    throw error;
  }
  // This comes last, because it would activate any public statement of the previous policy.
  await putBlockWithout("BlockPublicPolicy", "RestrictPublicBuckets");
}
