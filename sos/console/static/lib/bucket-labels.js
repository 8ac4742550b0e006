/** The labels that say whether a bucket is a mirror, or is mirrored by another cluster. */

import { api, encodeQuery } from "./api.js";
import { fill, h } from "./dom.js";

const REUSE_MS = 10000; // Each folder draws the heading again.
let latest = { name: "", at: 0, row: Promise.resolve({}) };

/** `bucket` is a row of `GET buckets`. */
export function mirrorLabels(bucket) {
  const label = (text) => h("span", { class: "badge accent" }, text);
  return [
    bucket.is_mirror && label("Read-only mirror"),
    bucket.mirrored_by?.length > 0 && label("Mirrored"),
  ];
}

const EXPOSURES = {
  public: "Public",
  "public objects": "Public objects",
  conditional: "Partly public",
  unchecked: "Depends on ACLs",
};

/** Returns nothing for a private bucket, or if the login may not know. */
export function exposureBadge({ exposure }) {
  return exposure in EXPOSURES && h("span", { class: "badge warning" }, EXPOSURES[exposure]);
}

/**
 * Resolves to the bucket's row, or to an empty object if the login may not know it.
 * @returns {Promise<Record<string, any>>}
 */
export function recentRow(name) {
  if (latest.name !== name || performance.now() - latest.at > REUSE_MS) {
    const listing = api("GET", `buckets?${encodeQuery({ name })}`);
    const row = listing.then(({ buckets }) => buckets[0] ?? {}).catch(() => ({}));
    latest = { name, at: performance.now(), row };
  }
  return latest.row;
}

/** Returns an element that gets the labels later. It stays empty if the login may not know them. */
export function bucketLabels(name) {
  const element = h("div", { class: "row" });
  recentRow(name).then((bucket) => fill(element, mirrorLabels(bucket)));
  return element;
}
