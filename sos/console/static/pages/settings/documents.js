/** The documents that configure a bucket: how each is read and indented, and examples of it. */

import { xml } from "../../lib/s3.js";
import { JSON_FORMAT, XML_FORMAT } from "./formats.js";

function policy(statement) {
  return JSON.stringify({ Version: "2012-10-17", Statement: [statement] });
}

export const POLICY = {
  title: "Bucket policy",
  noun: "policy",
  description: "Grants or denies access to this bucket, in the JSON of S3 policies.",
  subresource: "policy",
  absentCode: "NoSuchBucketPolicy",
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

function cors(origin, methods, ...more) {
  const allowed = methods.map((method) => xml("AllowedMethod", method));
  return xml("CORSConfiguration", xml("CORSRule", xml("AllowedOrigin", origin), allowed, more));
}

export const CORS = {
  title: "CORS",
  noun: "CORS configuration",
  description: "Lets web pages on other origins use this bucket, in the XML of the S3 API.",
  subresource: "cors",
  absentCode: "NoSuchCORSConfiguration",
  ...XML_FORMAT,
  examples: () => ({
    "Downloads from any site": cors("*", ["GET", "HEAD"], xml("MaxAgeSeconds", 3600)),
    "Uploads from one site": cors(
      "https://app.example.com",
      ["GET", "PUT", "POST"],
      xml("AllowedHeader", "*"),
      xml("ExposeHeader", "ETag"),
    ),
  }),
};

function lifecycle(id, prefix, action) {
  const scope = [xml("ID", id), xml("Status", "Enabled"), xml("Filter", xml("Prefix", prefix))];
  return xml("LifecycleConfiguration", xml("Rule", scope, action));
}

export const LIFECYCLE = {
  title: "Lifecycle",
  noun: "lifecycle configuration",
  description: "Deletes old objects, versions and unfinished uploads, in the XML of the S3 API.",
  subresource: "lifecycle",
  absentCode: "NoSuchLifecycleConfiguration",
  ...XML_FORMAT,
  examples: () => ({
    "Delete logs/ after 30 days": lifecycle("logs", "logs/", xml("Expiration", xml("Days", 30))),
    "Delete old versions after 90 days": lifecycle(
      "old-versions",
      "",
      xml("NoncurrentVersionExpiration", xml("NoncurrentDays", 90)),
    ),
    "Abort uploads after 7 days": lifecycle(
      "unfinished-uploads",
      "",
      xml("AbortIncompleteMultipartUpload", xml("DaysAfterInitiation", 7)),
    ),
  }),
};
