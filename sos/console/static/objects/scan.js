/** The rows of a folder or a search. S3 lists only by prefix, so the browser filters and sorts. */

import { compareNames, parseSort } from "../lib/sorting.js";
import { listRestorable } from "./earlier.js";
import { compareKeys, folderOf, levelsOf } from "./keys.js";
import { listObjects } from "./listing.js";

/** Bounds the memory, and keeps the table below the height that browsers can lay out. */
export const ROWS_MAX = 250_000;

/**
 * S3 lists img10 before img2, so any page may hold a row that belongs at the top. In the default
 * order, this many pages are sorted together. Each later page is a part of its own, which is
 * sorted and appended, so that no row moves while the user scrolls.
 */
export const FIRST_PART_PAGES = 5;

const withoutSlash = ({ key, isFolder }) => (isFolder ? key.slice(0, -1) : key);
const byName = (a, b) => compareNames(withoutSlash(a), withoutSlash(b));
const ORDERS = {
  name: byName,
  size: (a, b) => (a.size ?? 0) - (b.size ?? 0),
  modified: (a, b) => compareKeys(a.modified ?? "", b.modified ?? ""),
};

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
  /** @type {string[]} See `listRestorable`. */
  hidden = [];
  /** The subfolders of the last key that a search has seen, by key. */
  openFolders = new Map();
  filter = "";
  sort = parseSort("", []);
  /** Whether the user has chosen an order, which then applies across all parts. */
  sortsAll = false;

  constructor(bucket, folder, { prefix, showsDeleted, filter, sort }) {
    this.bucket = bucket;
    this.folder = folder;
    this.prefix = prefix;
    this.list = showsDeleted ? listRestorable : listObjects;
    this.isSearch = Boolean(filter);
    this.isDeep = this.isSearch;
    this.arrange({ filter, sort });
  }

  /** Whether the rows may differ from the start of the fully sorted list. */
  get isSortedInParts() {
    return !this.sortsAll && (!this.isComplete || this.rows[0]?.part !== this.rows.at(-1)?.part);
  }

  /** Whether the first rows are known only after the last page. */
  get needsAllPages() {
    return Boolean(this.filter) || this.sortsAll;
  }

  /** Applies another filter and order. Returns false if that needs a new scan. */
  arrange({ filter, sort }) {
    if (!this.entries || Boolean(filter) !== this.isSearch) return false;
    this.filter = fold(filter);
    this.sort = parseSort(sort, Object.keys(ORDERS));
    this.sortsAll = Boolean(sort);
    this.rows = [];
    this.matchCount = 0;
    this.addRows(this.entries);
    return true;
  }

  async fetchPage(signal) {
    const { bucket, prefix, cursor, isDeep } = this;
    try {
      return await this.list(bucket, { prefix, delimiter: isDeep ? null : "/", cursor, signal });
    } catch (error) {
      if (error.status !== 403 || !isDeep || cursor) throw error;
      this.isDeep = false; // A policy may allow listing only one level at a time.
      return this.fetchPage(signal);
    }
  }

  /** Returns the new subfolders that the objects of a listing without a delimiter imply. */
  subfoldersOf(objects) {
    const found = [];
    for (const { key, isDeleted } of objects.toSorted((a, b) => compareKeys(a.key, b.key))) {
      const open = new Map();
      for (const { prefix } of levelsOf(key.slice(this.folder.length))) {
        const known = this.openFolders.get(prefix);
        const entry = known ?? { key: this.folder + prefix, isFolder: true, isDeleted };
        entry.isDeleted &&= isDeleted;
        if (!known) found.push(entry);
        open.set(prefix, entry);
      }
      this.openFolders = open;
    }
    return found;
  }

  async loadPage(signal) {
    const page = await this.fetchPage(signal);
    signal.throwIfAborted();
    // An empty object that marks this folder is not an entry. A deleted one may have had bytes.
    // In a search, the row of a subfolder stands for its marker.
    const isMarker = ({ key, size, isDeleted }) =>
      key === this.folder ? !size && !isDeleted : this.isDeep && key.endsWith("/");
    const entries = page.entries.filter((entry) => !isMarker(entry));
    if (this.isDeep) entries.push(...this.subfoldersOf(page.entries));
    this.hidden = page.hidden ?? [];
    this.cursor = page.next;
    this.isComplete = page.next === null;
    this.pageCount++;
    for (const entry of entries) entry.part = Math.max(this.pageCount, FIRST_PART_PAGES);
    this.scannedCount += entries.length;
    if (this.scannedCount > ROWS_MAX) this.entries = null;
    this.entries?.push(...entries);
    this.addRows(entries);
  }

  addRows(entries) {
    const { filter, folder, sort } = this;
    // A filter with a "/" applies to the path, and any other to the last name.
    const parentOf = (key) => (filter.includes("/") ? folder : folderOf(key.slice(0, -1)));
    const isMatch = ({ key }) => fold(key.slice(parentOf(key).length)).includes(filter);
    const matches = filter ? entries.filter(isMatch) : entries;
    const group = (entry) => (entry.isFolder ? 0 : 1);
    const order = ORDERS[sort.column];
    const sign = sort.isDescending ? -1 : 1;
    const inOrder = (a, b) => group(a) - group(b) || sign * order(a, b) || byName(a, b);
    const compare = this.sortsAll ? inOrder : (a, b) => a.part - b.part || inOrder(a, b);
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
