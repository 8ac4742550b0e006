/** Creates and replaces keys, with or without a user. Each request resolves to the new pair. */

import { admin } from "../../lib/api.js";
import * as ops from "../../lib/operations.js";
import { Directory } from "../identities/directory.js";
import { listKeys } from "../shared/listing.js";

const USER_NAME_PARTS = /[\w+=,.@-]+/g;
const STEM_CHARS_MAX = 54; // With a suffix, the name fits in 64 characters.

export function pairOf({ AccessKey }) {
  const { AccessKeyId, SecretAccessKey, SessionToken } = AccessKey;
  return { access_key: AccessKeyId, secret_key: SecretAccessKey, session_token: SessionToken };
}

export function expirationIn(seconds) {
  return seconds ? new Date(Date.now() + seconds * 1000).toISOString() : undefined;
}

/** Only a policy keeps a writer from deleting old versions, so an application gets a user. */
export async function issueKey(wanted) {
  if (wanted.access !== "application") return admin(ops.CREATE_KEY, { body: wanted });
  const name = wanted.name.match(USER_NAME_PARTS)?.join("-") ?? "";
  const unique = `${name.slice(0, STEM_CHARS_MAX) || "app"}-${Date.now().toString(36)}`;
  try {
    return await createUserWithKey(name || unique, wanted);
  } catch (error) {
    if (error.status !== 409) throw error;
    // The existing user, such as that of a revoked key, has other rights and must not be reused.
    return createUserWithKey(unique, wanted);
  }
}

async function createUserWithKey(UserName, wanted) {
  const grant = { Access: "write", Buckets: wanted.buckets, Prefixes: wanted.prefixes };
  const results = await new Directory(wanted.account).runAll([
    ["CreateUser", { UserName }],
    ["PutUserAccess", { UserName, ...grant }],
    // A key with a policy of its own cannot create further keys, which would outlive its revocation.
    ["IssueAccessKey", { UserName, Access: "write", Expiration: expirationIn(wanted.expires_s) }],
  ]);
  return pairOf(results.at(-1));
}

export function hasLimits({ access, buckets, prefixes }) {
  return access !== "admin" || buckets.length > 0 || prefixes.length > 0;
}

/** IssueAccessKey can copy a key's policy, but not the limits of `sos key limit`. */
export function isReplaceable(key) {
  return !("user" in key) || (key.active && !hasLimits(key));
}

export async function replaceKey(key) {
  const { access_key } = key;
  if (!("user" in key)) return admin(ops.ROTATE_KEY, { body: { access_key } });
  const directory = new Directory(key.account ?? "root");
  const UserName = key.user || undefined;
  const { AccessKeyMetadata: keys } = await directory.run("ListAccessKeys", { UserName });
  const old = keys.find((each) => each.AccessKeyId === access_key);
  const current = (await listKeys()).find((each) => each.access_key === access_key);
  if (old?.Status !== "Active" || !current || !isReplaceable(current)) {
    throw new Error("The key has been limited or disabled meanwhile. Reload the page.");
  }
  const { Expiration, PolicyDocument, Description } = old;
  const copy = { UserName, Expiration, PolicyDocument, Description };
  return pairOf(await directory.run("IssueAccessKey", copy));
}
