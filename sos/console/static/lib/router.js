/** Hash routes. A page is a module in pages/ that exports `render(container, params, signal)`. */

import { encodeQuery } from "./api.js";

const ROUTES = [
  { pattern: /^\/buckets$/, page: "buckets", section: "buckets" },
  { pattern: /^\/buckets\/(?<bucket>[^/]+)\/objects$/, page: "objects", section: "buckets" },
  { pattern: /^\/buckets\/(?<bucket>[^/]+)\/settings$/, page: "bucket-settings", section: "buckets" },
  { pattern: /^\/buckets\/(?<bucket>[^/]+)\/snapshots$/, page: "snapshots", section: "buckets" },
  { pattern: /^\/buckets\/(?<bucket>[^/]+)\/usage$/, page: "bucket-usage", section: "buckets" },
  { pattern: /^\/(?<kind>users|groups|roles|policies)$/, page: "identities", section: "users" },
  { pattern: /^\/connect$/, page: "connect", section: "connect" },
  { pattern: /^\/keys$/, page: "keys", section: "keys" },
  { pattern: /^\/my-keys$/, page: "own-keys", section: "my-keys" },
  { pattern: /^\/webhooks$/, page: "webhooks", section: "webhooks" },
  { pattern: /^\/mirrors$/, page: "mirrors", section: "mirrors" },
  { pattern: /^\/(?:overview|cluster)$/, page: "cluster", section: "overview" },
];

/** Returns {page, section, params} for the address bar, or null. `params` includes named groups. */
export function currentRoute() {
  const [, path, query] = location.hash.match(/^#?([^?]*)\??(.*)$/);
  for (const { pattern, page, section } of ROUTES) {
    const match = (path.length > 1 ? path : "/buckets").match(pattern);
    if (!match) continue;
    const params = { ...Object.fromEntries(new URLSearchParams(query)), ...match.groups };
    return { page, section, params };
  }
  return null;
}

/** Returns the link to one of a bucket's pages. Empty parameters are left out. */
export function bucketHref(bucket, page = "objects", params = {}) {
  const query = encodeQuery(Object.fromEntries(Object.entries(params).filter(([, v]) => v)));
  return `#/buckets/${encodeURIComponent(bucket)}/${page}${query && "?"}${query}`;
}

/** Returns the link that opens an object's panel above its folder. */
export function objectHref(bucket, key, snapshot) {
  return bucketHref(bucket, "objects", { snapshot, object: key });
}

export function navigate(href) {
  location.hash = href;
}
