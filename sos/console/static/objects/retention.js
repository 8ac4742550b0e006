/** What a bucket keeps of deleted and overwritten objects, and the sentences that say so. */

import { formatCount, formatPeriod, formatTime, plural } from "../lib/format.js";
import { childText, children, s3Xml } from "../lib/s3.js";
import { notice } from "../lib/ui.js";
import { listSnapshots, request } from "../snapshots/requests.js";
import { findObjects, ignoreDenial, versioningOf } from "./listing.js";

const DAY_MS = 86_400_000;
const HOW = "“Show deleted” restores it.";
const SUSPENDED = "Versioning is suspended, so only versions written while it was on stay.";

/**
 * Returns {bucket, versioning, past, rules}. `past` is the answer of `listSnapshots`, and `rules`
 * expire older versions. Each is null if the login may not read it.
 */
export async function retentionOf(bucket, signal) {
  const [versioning, past] = await Promise.all([
    versioningOf(bucket),
    listSnapshots(bucket, signal).catch(ignoreDenial),
  ]);
  const rules = versioning === "Off" ? [] : await expiryRules(bucket, signal);
  return { bucket, versioning, past, rules };
}

/**
 * Returns how long the history keeps what `key` holds, or 0. Returns null if the login may not read
 * that history. Unlike the list of snapshots, this needs no right outside the key's folder.
 */
export async function historyKeepS(bucket, key, signal) {
  const asked = request("GET", bucket, "past", { prefix: key, scope: "key" }, signal);
  return (await asked.catch(ignoreDenial))?.history_keep_s ?? null;
}

/** A rule's other conditions can only spare a version, so its `days` are a lower bound. */
async function expiryRules(bucket, signal) {
  try {
    return children(await s3Xml("GET", { bucket, query: { lifecycle: "" }, signal }), "Rule")
      .filter((rule) => childText(rule, "Status") === "Enabled")
      .map((rule) => ({
        prefix: rule.querySelector("Prefix")?.textContent ?? "",
        days: Number(
          rule.querySelector("NoncurrentVersionExpiration NoncurrentDays")?.textContent ?? Infinity,
        ),
      }));
  } catch (error) {
    return error.status === 404 ? [] : ignoreDenial(error);
  }
}

function expiryDays(rules, objects) {
  const covers = ({ prefix }) => objects.some(({ key }) => key.startsWith(prefix));
  return Math.min(...rules.filter(covers).map(({ days }) => days));
}

/** Says until when an earlier object (see earlier.js) can be restored. Its last holder counts. */
export function keptUntil(earlier, { rules, past }) {
  const { versionId, snapshot, replacedMs, expiresMs } = earlier;
  const ends = [expiresMs ?? 0];
  if (versionId && rules) ends.push(replacedMs + expiryDays(rules, [earlier]) * DAY_MS);
  if (ends.includes(Infinity)) return "Kept until its version is deleted";
  if (snapshot) ends.push(scheduledEndMs(snapshot, past));
  const endMs = Math.max(...ends);
  if (endMs === Infinity) return `Kept while the snapshot ${snapshot} exists`;
  const until = versionId || snapshot ? "at least until" : "until";
  if (endMs > Date.now()) return `Kept ${until} ${formatTime(new Date(endMs))}`;
  return versionId && !rules ? "Kept until its version expires or is deleted" : "Due to expire";
}

/** Returns when the schedule deletes a snapshot, or Infinity if it does not. */
function scheduledEndMs(name, past) {
  if (!past?.schedule) return Infinity;
  const scheduled = past.snapshots.filter((each) => !each.creator && each.name.startsWith("auto-"));
  const newerCount = scheduled.findIndex((each) => each.name === name);
  if (newerCount < 0) return Infinity;
  const everyMs = past.schedule.every_s * 1000;
  return (Math.floor(scheduled[0].time_ms / everyMs) + past.schedule.keep - newerCount) * everyMs;
}

/** Says whether current objects can be restored after they are deleted or replaced. */
export async function lossNotice(retention, objects, signal) {
  const { versioning, past, rules } = retention;
  const keepS = past
    ? past.history?.keep_s
    : objects.length > 0 && (await historyKeepS(retention.bucket, objects[0].key, signal));
  const period = keepS && formatPeriod(keepS);
  const keepers = [
    versioning === "Enabled" &&
      `The current content stays as a version${lifetime(rules, objects)}.`,
    period && `The bucket's history keeps the current content for ${period}.`,
  ].filter(Boolean);
  // A mirror deletes its snapshots after each round, so they promise nothing.
  const newest = past?.snapshots.find(({ name }) => !/^mirror-\d+$/.test(name));
  const keys = objects.map(({ key }) => key);
  const held = newest ? await findObjects(newest.alias, keys, signal) : null;
  const heldCount = objects.filter(({ key, etag }) => held?.get(key)?.etag === etag).length;
  const isKept = keepers.length > 0 || heldCount === objects.length;
  if (heldCount > 0) {
    const share = `${formatCount(heldCount)} of ${plural(objects.length, "object")}`;
    const endMs = scheduledEndMs(newest.name, past);
    const limit = endMs === Infinity ? "While it exists" : `Until ${formatTime(new Date(endMs))}`;
    keepers.push(`${limit}, the snapshot ${newest.name} keeps the content of ${share}.`);
  }
  if (isKept) return notice("info", [...keepers, HOW].join(" "));

  const subject = heldCount > 0 ? "For the rest, this" : "This";
  const hasOthers = past?.snapshots.some((each) => each !== newest);
  const exception = hasOthers ? ", unless another snapshot has the content" : "";
  const hidden = [versioning === "Unknown" && "versions", !past && "snapshots or history"];
  let verdict = `${subject} cannot be undone${exception}.`;
  if (hidden.some(Boolean)) verdict = unknownVerdict(hidden.filter(Boolean).join(", "), subject);
  else if (versioning === "Suspended") verdict = `Otherwise, this cannot be undone${exception}.`;
  if (versioning === "Suspended") keepers.push(SUSPENDED);
  return notice("warning", [...keepers, verdict].join(" "));
}

function lifetime(rules, objects) {
  if (!rules) return ", unless a lifecycle rule expires it. You may not read the rules";
  const days = expiryDays(rules, objects);
  if (days === Infinity) return " until that is deleted";
  return `, which a lifecycle rule can expire after ${plural(days, "day")}`;
}

export function unknownVerdict(holders = "snapshots or history", subject = "This") {
  return `${subject} may be permanent: you may not see whether ${holders} keep the content.`;
}

/** Says what a list of earlier objects lacks. `hidden` names the listings that were denied. */
export function hiddenNotice(hidden) {
  const text = `You may not list the ${hidden.join(", ")} here, which may hold more.`;
  return hidden.length > 0 && notice("info", text);
}
