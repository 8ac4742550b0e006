/** The requests of the snapshot extension of the S3 API. */

import { s3 } from "../lib/s3.js";
import { invocationHeader, withRetries } from "../uploads/retry.js";

export const HISTORY_DEFAULT_DAYS = 7;

/** Sends `METHOD /bucket?sos-RESOURCE`, and returns the JSON answer. A retry is applied once. */
export function request(method, bucket, resource, parameters, signal) {
  const query = { [`sos-${resource}`]: "", ...parameters };
  const options = { bucket, query, headers: invocationHeader(), signal };
  return withRetries(async () => {
    const response = await s3(method, options);
    return response.status === 204 ? null : response.json();
  }, signal);
}

export function setHistory(bucket, keepS) {
  return request("PUT", bucket, "history", { "keep-s": keepS });
}

/** Returns {snapshots, retained_bytes, history, schedule, tasks}, with the newest snapshot first. */
export async function listSnapshots(bucket, signal, key) {
  const snapshots = [];
  let page;
  do {
    page = await request("GET", bucket, "snapshots", { key, after: page?.next }, signal);
    snapshots.push(...page.snapshots);
  } while (page.next);
  return { ...page, snapshots: snapshots.reverse() };
}

/** Returns {bucket, name, alias, time_ms}. */
export async function findSnapshot(bucket, name, signal) {
  const { snapshots } = await listSnapshots(bucket, signal);
  const found = snapshots.find((snapshot) => snapshot.name === name);
  if (!found) throw new Error(`The bucket ${bucket} has no snapshot “${name}”.`);
  return { bucket, ...found };
}
