/** Shows a bucket's usage against its quota. A bucket is a row of `GET buckets`. */

import { formatBytes, formatCount, plural } from "../../lib/format.js";
import { meter } from "../shared/widgets.js";

const WARNING_SHARE = 0.85;

/** Whether the key may see the usage. A key that is limited to a prefix may not. */
export function hasUsage(bucket) {
  return Number.isFinite(bucket.bytes);
}

export function retainedHint(bytes) {
  return bytes > 0 && `History retains up to ${formatBytes(bytes)}`;
}

/** Returns one bar for each limit of the quota, the fullest first. */
export function quotaBars(bucket) {
  if (!hasUsage(bucket)) return [];
  const objects = (count) => plural(count, "object");
  const { quota } = bucket;
  const limits = [
    ["Size quota", bucket.bytes + bucket.upload_bytes, quota.bytes, formatBytes, formatBytes],
    ["Object quota", bucket.objects + bucket.versions, quota.objects, formatCount, objects],
  ];
  return limits
    .filter(([, , limit]) => Number.isFinite(limit))
    .map(([label, used, limit, formatUsed, formatLimit]) => {
      const text = `${formatUsed(used)} of ${formatLimit(limit)}`;
      return { label, text, share: limit ? used / limit : 1 };
    })
    .sort((a, b) => b.share - a.share)
    .map(quotaBar);
}

function quotaBar({ label, text, share }) {
  const tone = share >= 1 ? "danger" : share >= WARNING_SHARE ? "warning" : "";
  const aside = share >= 1 ? "Full" : `${Math.floor(share * 100)}%`;
  return meter({ label, text, aside, share, tone });
}
