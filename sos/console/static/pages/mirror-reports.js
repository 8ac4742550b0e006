/** What a failover would lack, and the other clusters that mirror this one. */

import { admin } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as ops from "../lib/operations.js";
import { badge, card, notice } from "../lib/ui.js";
import { poll, refill } from "./cluster/poll.js";
import { duration, withCode } from "./shared/widgets.js";

const INTERVAL_MS = 10000;
const BADGES = {
  more_open: ["More open", "danger"],
  more_deletable: ["More deletable", "danger"],
  stricter: ["Stricter", "warning"],
  other: ["Differs", "info"],
  skipped: ["Skipped", "warning"],
  excluded: ["Excluded", "info"],
  following: ["Mirrored", "info"],
  copying: ["First copy", "accent"],
  overdue: ["Overdue", "warning"],
  behind: ["Behind", "warning"],
  silent: ["Silent", "danger"],
};

export function mirrorReports(signal) {
  const element = h("div", { class: "stack" });
  const reads = [ops.LIST_MIRRORS, ops.PREVIEW_PROTECTION];
  const request = (limited) =>
    Promise.all(reads.map((read) => admin(read, { body: { bucket: "*" }, signal: limited })));
  const show = ([listing, { mirrors }]) =>
    refill(element, differences(mirrors), skipped(listing.mirrors), remote(listing.mirrored_by));
  const showError = ({ message }) =>
    refill(element, notice("warning", `Differences and skipped buckets are unknown. ${message}`));
  poll(request, INTERVAL_MS, signal, show, showError);
  return element;
}

function line(kind, bucket, text) {
  return h("p", {}, badge(...BADGES[kind]), " ", h("b", {}, bucket), ": ", withCode(text));
}

function differences(mirrors) {
  const lines = mirrors
    .flatMap((mirror) => mirror.protection_differences)
    .map((one) => line(one.consequence, one.bucket || "All buckets", one.message));
  const description = withCode(
    "Unless a line says “now”, it describes the bucket after a promotion. " +
      "`sos mirror promote BUCKET --dry-run` lists every change.",
  );
  return lines.length > 0 && card({ title: "Differences from the source", description }, lines);
}

function skipped(mirrors) {
  const search = mirrors.find(({ bucket }) => bucket === "*");
  if (!search) return null;
  const lines = search.skipped.map((one) =>
    line(one.is_excluded ? "excluded" : "skipped", one.bucket || "Further buckets", one.reason),
  );
  const description = "Other accounts of the source need their own key, and may not be listed.";
  const none = h("p", {}, "The source names no other bucket to this key.");
  return card({ title: "Buckets without a mirror", description }, lines.length > 0 ? lines : none);
}

function remote(mirrors) {
  const lines = mirrors.map(remoteLine);
  return lines.length > 0 && card({ title: "Mirrored by other clusters" }, lines);
}

/** Describes one item of `mirrored_by`. The source does not record every request of a mirror. */
export function remoteLine(mirror) {
  const { state, bucket, cluster, access_key: accessKey } = mirror;
  const contact = `last recorded contact ${duration(mirror.contact_s + 1)} ago`;
  return line(state, bucket, `${progress(mirror)}, ${contact}; cluster ${cluster}, key ${accessKey}`);
}

function progress({ lag_s: lagS }) {
  if (lagS === null) return "no complete copy yet";
  return lagS > 0 ? `at most ${duration(lagS)} behind` : "up to date";
}
