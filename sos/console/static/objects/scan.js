/** The rows of one folder. S3 lists only by prefix and name, so the browser filters and sorts. */

import { compareKeys, folderOf } from "./keys.js";
import { listObjects, listWithDeleted } from "./listing.js";

/** Bounds the memory, and keeps the table below the height that browsers can lay out. */
export const ROWS_MAX = 250_000;

const byName = (a, b) => compareKeys(a.key, b.key);
const ORDERS = {
  name: byName,
  size: (a, b) => (a.size ?? 0) - (b.size ?? 0),
  modified: (a, b) => compareKeys(a.modified ?? "", b.modified ?? ""),
};

/** Returns {column, isDescending} for a value of the address, such as "size" or "-size". */
export function parseSort(text) {
  const column = text.replace(/^-/, "");
  if (!Object.hasOwn(ORDERS, column)) return { column: "name", isDescending: false };
  return { column, isDescending: column !== text };
}

const fold = (text) => text.normalize().toLowerCase();

export class FolderScan {
  /** @type {any[]} The entries that match the filter, in order. */
  rows = [];
  /** @type {any[] | null} All entries so far, or null once there are more than ROWS_MAX. */
  entries = [];
  scannedCount = 0;
  matchCount = 0;
  pageCount = 0;
  isComplete = false;
  cursor = null;
  filter = "";
  sort = parseSort("");

  constructor(bucket, folder, { prefix, showsDeleted, filter, sort }) {
    this.bucket = bucket;
    this.folder = folder;
    this.prefix = prefix;
    this.list = showsDeleted ? listWithDeleted : listObjects;
    this.arrange({ filter, sort });
  }

  get isInListingOrder() {
    return this.sort.column === "name" && !this.sort.isDescending;
  }

  /** Whether the first rows are known only after the last page. */
  get needsAllPages() {
    return Boolean(this.filter) || !this.isInListingOrder;
  }

  /** Applies another filter and order. Returns false if that needs a new scan. */
  arrange({ filter, sort }) {
    if (!this.entries) return false;
    this.filter = fold(filter);
    this.sort = parseSort(sort);
    this.rows = [];
    this.matchCount = 0;
    this.addRows(this.entries);
    return true;
  }

  async loadPage(signal) {
    const { bucket, prefix, cursor } = this;
    const page = await this.list(bucket, { prefix, delimiter: "/", cursor, signal });
    signal.throwIfAborted();
    // An empty object that marks this folder is not an entry. A deleted one may have had bytes.
    const isMarker = ({ key, size, isDeleted }) => key === folderOf(prefix) && !size && !isDeleted;
    const entries = page.entries.filter((entry) => !isMarker(entry));
    this.cursor = page.next;
    this.isComplete = page.next === null;
    this.pageCount++;
    this.scannedCount += entries.length;
    if (this.scannedCount > ROWS_MAX) this.entries = null;
    this.entries?.push(...entries);
    this.addRows(entries);
  }

  addRows(entries) {
    const { filter, folder, sort } = this;
    const isMatch = ({ key }) => fold(key.slice(folder.length)).includes(filter);
    const matches = filter ? entries.filter(isMatch) : entries;
    // While pages load on demand, a folder must not be inserted above the rows that were read.
    const groupsFolders = !this.isInListingOrder || (this.isComplete && this.pageCount === 1);
    const group = (entry) => (groupsFolders && entry.isFolder ? 0 : 1);
    const order = ORDERS[sort.column];
    const sign = sort.isDescending ? -1 : 1;
    const compare = (a, b) => group(a) - group(b) || sign * order(a, b) || byName(a, b);
    this.matchCount += matches.length;
    this.rows = merge(this.rows, matches.toSorted(compare), compare);
    this.rows.splice(ROWS_MAX);
  }
}

/** Merges two sorted lists. The binary search keeps the comparisons few when `rows` is long. */
function merge(rows, added, compare) {
  const merged = [];
  let taken = 0;
  for (const entry of added) {
    let [low, high] = [taken, rows.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (compare(rows[middle], entry) <= 0) low = middle + 1;
      else high = middle;
    }
    while (taken < low) merged.push(rows[taken++]);
    merged.push(entry);
  }
  return merged.concat(rows.slice(taken));
}
