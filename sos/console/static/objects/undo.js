/**
 * The Undo button of deletions, overwrites and moves.
 *
 * An action notes the id of each change that it makes. The transaction operation "undo" reverts a
 * change only while it is the last one of its key, so the page itself checks nothing.
 */

import { session } from "../lib/api.js";
import { formatCount, plural } from "../lib/format.js";
import { permissions } from "../lib/permissions.js";
import { toast } from "../lib/toast.js";
import { undoToast } from "../lib/undo-toast.js";
import { applyAll, isRefusal, showFailures } from "./bulk.js";
import { versioningOf } from "./listing.js";
import { historyKeepS } from "./retention.js";
import { transact, transactAll } from "./transaction.js";

const OPERATIONS = [
  ...["GetObject", "PutObject", "DeleteObject"],
  ...["GetObjectVersion", "DeleteObjectVersion"],
];
const CHANGED = "It has changed since, so it was left as it is.";
const GONE = "Its earlier content has expired or was removed, so nothing was changed.";
const NO_ACL = "It is back, but without its ACL, which you may not set or the bucket now refuses.";

/** Fires "undone" when an undo has ended. */
export const events = new EventTarget();

/**
 * @typedef {object} Change One write or deletion of one key.
 * @property {string} bucket
 * @property {string} key
 * @property {string | null | undefined} change Its id, if the response had one.
 * @property {{etag: string, modified?: string}} [replaced] What the key held, as it was listed.
 *
 * @typedef {{first: Change, second?: Change, isSettled?: boolean}} Item
 *   One object. In a move, `first` is the source, and `second` is reverted only after it.
 * @typedef {import("./bulk.js").Failure} Failure
 * @typedef {"deletion" | "overwrite" | "creation"} Effect
 */

/**
 * Whether the bucket keeps what is needed to undo these effects on `key`, and the login may do so.
 * @param {string} bucket
 * @param {string} key
 * @param {Effect[]} effects
 */
export async function canUndo(bucket, key, effects) {
  try {
    const [may, versioning] = await Promise.all([
      permissions({ bucket, key }, OPERATIONS),
      versioningOf(bucket),
    ]);
    const hasVersions = versioning === "Enabled";
    if (!hasVersions && !(await historyKeepS(bucket, key))) return false;
    const mayCopy = !may.reason(hasVersions ? "GetObjectVersion" : "GetObject", "PutObject");
    const allowed = {
      deletion: mayCopy || (hasVersions && !may.reason("DeleteObjectVersion")),
      overwrite: mayCopy,
      creation: !may.reason("DeleteObject"),
    };
    return effects.every((effect) => allowed[effect]);
  } catch {
    return false; // The action itself reports what is wrong with the bucket.
  }
}

/** Collects the changes of one action, and offers to undo them. */
export class UndoLog {
  /** @type {Item[]} */
  items = [];
  login = session.csrf_token;

  /**
   * @param {Change} first
   * @param {Change} [second]
   */
  add(first, second) {
    if (first.change && (!second || second.change)) this.items.push({ first, second });
  }

  /** Shows the message of an action, with the button if there is something to undo. */
  announce(message, tone = "ok") {
    if (session.csrf_token !== this.login) return;
    if (this.items.length === 0) toast(message, tone);
    else undoToast(message, tone, (status, signal) => this.undo(status, signal));
  }

  /**
   * @param {HTMLElement} status Shows the progress.
   * @param {AbortSignal} signal
   */
  async undo(status, signal) {
    /** @type {Failure[]} The destinations that stayed, although their sources are back. */
    const kept = [];
    /** @type {Failure[]} */
    const withoutAcl = [];
    const apply = (items) => revertAll(items, kept, withoutAcl);
    const action = { verb: "Undo", past: "Restored", apply };
    const { total, done, failures, error } = await applyAll(action, this.items, status, signal);
    if (session.csrf_token !== this.login) return;
    events.dispatchEvent(new Event("undone"));
    const left = [...failures, ...kept];
    if (done === total && left.length === 0 && withoutAcl.length === 0) {
      toast(`Restored ${plural(done, "object")}.`);
      return;
    }
    const summary = `Restored ${formatCount(done)} of ${plural(total, "object")}.`;
    if (error || left.length > 0) {
      const title = error ? "Undo did not finish" : `Undo skipped ${plural(left.length, "object")}`;
      showFailures(title, summary, [...left, ...withoutAcl], error);
    } else if (withoutAcl.length > 0) {
      const title = `Undo could not restore the ACL of ${plural(withoutAcl.length, "object")}`;
      showFailures(title, summary, withoutAcl, "");
    }
    // A stop, an outage or a full quota leaves items for which another attempt can succeed.
    this.items = this.items.filter(({ isSettled }) => !isSettled);
    if (this.items.length === 0) return;
    this.announce(`${summary} Undo tries again for ${formatCount(this.items.length)}.`, "warning");
  }
}

/** @param {Change} change */
function toOperation({ key, change, replaced }) {
  return { op: "undo", key, change, etag: replaced?.etag, last_modified: replaced?.modified };
}

/**
 * A move within a bucket is reverted atomically, so that the quota sees only the net change.
 * @param {Item[]} items
 * @param {Failure[]} kept
 * @param {Failure[]} withoutAcl
 */
async function* revertAll(items, kept, withoutAcl) {
  const isAtomic = (item) => item.second?.bucket === item.first.bucket;
  const operations = (item) => (isAtomic(item) ? [item.first, item.second] : [item.first]);
  const toTransaction = (batch) => ({ operations: batch.flatMap(operations).map(toOperation) });
  for (const bucket of new Set(items.map(({ first }) => first.bucket))) {
    const ofBucket = items.filter(({ first }) => first.bucket === bucket);
    for await (const { batch, receipt, error } of transactAll(bucket, ofBucket, toTransaction)) {
      const failures = error ? await revertRefused(batch[0], error, kept, withoutAcl) : [];
      if (receipt) {
        for (const item of batch) item.isSettled = true;
        withoutAcl.push(...droppedAcls(bucket, receipt));
        const crossing = batch.filter((item) => item.second && !isAtomic(item));
        await revertDestinations(crossing, kept, withoutAcl);
      }
      yield { count: batch.length, failures };
    }
  }
}

/** If only the destination of a move was refused, its source still comes back. */
async function revertRefused(item, error, kept, withoutAcl) {
  const { first, second } = item;
  let refusal = error;
  if (error.details.Operation === "1") {
    try {
      const receipt = await transact(first.bucket, { operations: [toOperation(first)] });
      withoutAcl.push(...droppedAcls(first.bucket, receipt));
      item.isSettled = true;
      kept.push(keptDestination(second, error));
      return [];
    } catch (sourceError) {
      if (!isRefusal(sourceError)) throw sourceError;
      refusal = sourceError;
    }
  }
  item.isSettled = [404, 412].includes(refusal.status);
  const stays = second ? ` The moved object was not taken from ${pathOf(second)}.` : "";
  return [{ key: first.key, message: reasonOf(refusal) + stays }];
}

/** Reverts the destinations of a move into another bucket. Their sources are back. */
async function revertDestinations(items, kept, withoutAcl) {
  const changes = items.map(({ second }) => second);
  const toTransaction = (batch) => ({ operations: batch.map(toOperation) });
  const pending = new Set(changes);
  const bucket = changes[0]?.bucket;
  try {
    for await (const { batch, receipt, error } of transactAll(bucket, changes, toTransaction)) {
      if (receipt) withoutAcl.push(...droppedAcls(bucket, receipt));
      else kept.push(keptDestination(batch[0], error));
      for (const change of batch) pending.delete(change);
    }
  } catch (error) {
    for (const change of pending) kept.push(keptDestination(change, error));
  }
}

function droppedAcls(bucket, { results }) {
  const dropped = results.filter((result) => result.acl_dropped);
  return dropped.map(({ key }) => ({ key: pathOf({ bucket, key }), message: NO_ACL }));
}

function keptDestination(change, error) {
  return { key: pathOf(change), message: `${reasonOf(error)} The source is back.` };
}

function pathOf({ bucket, key }) {
  return `${bucket}/${key}`;
}

function reasonOf({ code, message }) {
  return { PreconditionFailed: CHANGED, NoSuchVersion: GONE }[code] ?? message;
}
