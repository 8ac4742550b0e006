/**
 * The object browser. The route's `prefix` is the folder, followed by the start of a name.
 * `filter` is a part of a name at any depth, `sort` a column, and `object` the open key.
 * With `deleted`, the listing includes the objects that can be restored.
 * With `snapshot`, the browser reads that snapshot through its alias.
 */

import { fill, h, throttled } from "../lib/dom.js";
import { formatBytes, formatCount, formatExactTime, plural } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { disable } from "../lib/permissions.js";
import { bucketHref, objectHref } from "../lib/router.js";
import { nextSort } from "../lib/sorting.js";
import {
  bucketHeader, button, emptyState, errorState, iconButton, loadingState, notice,
} from "../lib/ui.js";
import { actionButton, folderPermissions } from "../objects/actions.js";
import { describe, sizeOf } from "../objects/bulk.js";
import { openDetails } from "../objects/details.js";
import { breadcrumbs, deniedState, folderActions, ownPrefixes } from "../objects/folder.js";
import { followUploads } from "../objects/follow-uploads.js";
import { folderOf } from "../objects/keys.js";
import { hiddenNotice, retentionOf } from "../objects/retention.js";
import { FIRST_PART_PAGES, FolderScan, ROWS_MAX } from "../objects/scan.js";
import { ObjectTable } from "../objects/table.js";
import { events as undoEvents } from "../objects/undo.js";
import { findSnapshot } from "../snapshots/requests.js";
import { rollbackDialog } from "../snapshots/tasks.js";
import { textInput } from "./shared/widgets.js";

const SEARCH_MS = 200;
const SHALLOW = "You may list only one folder at a time, so subfolders are not searched.";
const IN_PARTS = "A long list is sorted in parts, so a name may come further down than expected.";
const FILTERED = "This applies to the whole folder. Clear the filters, or select rows.";

export async function render(container, params, signal) {
  const { bucket, object = "", filter = "", sort = "", deleted } = params;
  const prefix = params.prefix ?? folderOf(object);
  const view = { prefix, object, filter, sort, showsDeleted: Boolean(deleted) && !params.snapshot };
  const own = ownPrefixes(view.prefix);
  if (own.length === 1) view.prefix = own[0];
  fill(container, loadingState());
  const may = await folderPermissions(bucket, view.prefix, signal);
  const snapshot = params.snapshot ? await findSnapshot(bucket, params.snapshot, signal) : null;
  signal.throwIfAborted();
  const browser = new ObjectBrowser(bucket, snapshot, view, may, signal);
  browser.show(container);
  if (object) await browser.open(object);
}

class ObjectBrowser {
  /** @type {AbortController | null} Stops the pages that are being loaded. */
  loading = null;
  /** @type {any} Why the last page failed. */
  error = null;
  /** Whether the user has stopped the scan, which scrolling then does not continue. */
  isStopped = false;
  /** The old rows stay until a new scan has this many pages, so the scroll position stays. */
  pagesToRefresh = 0;
  /** Whether an upload into this folder is not listed yet. */
  expectsUploads = () => false;
  /** @type {ReturnType<typeof openDetails> | null} The open object's panel. */
  panel = null;

  path = h("div", { class: "path" });
  folderBar = h("div", { class: "row folder-actions" });
  results = h("div", { class: "results", tabindex: -1 }, loadingState());
  failure = h("div", { class: "slot scan-failure" });
  caveat = h("div", { class: "slot" });
  spinner = h("i", { class: "spinner", hidden: true });
  summary = h("span", { role: "status" });
  scanButton = button("", { kind: "small", hidden: true, onclick: () => this.toggleScan() });
  partsNote = h(
    "div",
    { class: "row hint", hidden: true },
    IN_PARTS,
    button("Sort all", { kind: "small", onclick: () => this.sortAs("name") }),
  );

  constructor(bucket, snapshot, view, may, signal) {
    this.bucket = bucket;
    this.view = view;
    this.signal = signal;
    const [folder, onChange] = [folderOf(view.prefix), () => this.afterChange()];
    /** @type {any} */
    this.place = { bucket: snapshot?.alias ?? bucket, snapshot, folder, may, onChange };
    this.scan = new FolderScan(this.place.bucket, folder, view);
    this.table = new ObjectTable(this.place, this, signal);
  }

  hrefOf = (prefix, params = {}) => {
    const deleted = this.view.showsDeleted && "1";
    const snapshot = this.place.snapshot?.name;
    return bucketHref(this.bucket, "objects", { snapshot, prefix, deleted, ...params });
  };

  hrefOfEntry({ key, isFolder }) {
    return isFolder ? this.hrefOf(key) : objectHref(this.bucket, key, this.place.snapshot?.name);
  }

  show(container) {
    const { place, signal } = this;
    const status = h("div", { class: "row scan" }, this.spinner, this.summary, this.scanButton);
    fill(
      container,
      place.snapshot
        ? snapshotHeader(place)
        : bucketHeader(place.bucket, "objects", folderActions(place, this.hrefOf, signal)),
      h("div", { class: "object-toolbar" }, this.path, this.filters()),
      h("div", { class: "row spread folder-bar" }, status, this.folderBar),
      this.partsNote,
      this.caveat,
      this.results,
      this.failure,
      this.table.selectionBar,
    );
    const listing = {
      covers: ({ bucket, key }) => bucket === place.bucket && key.startsWith(this.view.prefix),
      isLoading: () => Boolean(this.loading),
      refresh: () => this.refresh(),
      redraw: () => this.scan.isComplete && this.scan.rows.length === 0 && this.draw(),
    };
    this.expectsUploads = followUploads(listing, signal);
    undoEvents.addEventListener("undone", () => this.refresh(), { signal });
    this.changeListing({});
  }

  filters() {
    const { view, place } = this;
    const search = (label, value, apply) => {
      const input = textInput({ type: "search", "aria-label": label, placeholder: label, value });
      input.addEventListener("input", throttled(() => apply(input.value), SEARCH_MS));
      return h("div", { class: "search" }, icon("search"), input);
    };
    const applyPrefix = (start) => this.changeListing({ prefix: place.folder + start });
    const onchange = ({ target }) => this.changeListing({ showsDeleted: target.checked });
    const deleted = h("input", { type: "checkbox", checked: view.showsDeleted, onchange });
    return h(
      "div",
      { class: "row filters", role: "search" },
      search("Name contains", view.filter, (filter) => this.arrange({ filter })),
      search("Starts with", view.prefix.slice(place.folder.length), applyPrefix),
      !place.snapshot && h("label", { class: "check" }, deleted, "Show deleted"),
      iconButton("refresh", "Refresh", { onclick: () => this.refresh() }),
    );
  }

  /** Changes the view, and the address with it. */
  setView(changes) {
    const { prefix, filter, sort, object } = Object.assign(this.view, changes);
    if (this.signal.aborted) return;
    history.replaceState(null, "", this.hrefOf(prefix, { filter, sort, object }));
  }

  changeListing(changes) {
    this.setView(changes);
    fill(this.path, breadcrumbs(this.bucket, this.place.folder, this.hrefOf));
    this.drawFolderBar();
    this.restart(1);
  }

  get isFiltered() {
    return Boolean(this.view.filter) || this.view.prefix !== this.place.folder;
  }

  drawFolderBar() {
    const { place, view } = this;
    const whole = () => [{ key: place.folder, isFolder: true }];
    const action = (name, text) => actionButton(name, place, whole, { text, kind: "ghost small" });
    const change = (name, text) => disable(action(name, text), this.isFiltered ? FILTERED : "");
    const onclick = () => rollbackDialog(place.snapshot, place.folder);
    const rollback = button("Roll back folder", { icon: "refresh", kind: "ghost small", onclick });
    disable(rollback, this.isFiltered ? FILTERED : place.may.reason("RollbackBucket"));
    fill(
      this.folderBar,
      place.snapshot && [change("Restore", "Restore folder"), rollback],
      view.showsDeleted && change("Restore", "Restore folder"),
      view.showsDeleted && this.table.canPurge(whole()[0]) && change("Purge", "Purge deleted"),
      action("Count", "Folder size"),
      action("Download", "Download folder"),
    );
  }

  sortBy(column) {
    this.sortAs(nextSort(this.scan.sort, column));
  }

  sortAs(sort) {
    this.arrange({ sort });
    window.scrollTo(0, 0);
  }

  arrange(changes) {
    this.setView(changes);
    this.drawFolderBar();
    if (this.scan.arrange(this.view)) this.load(this.pagesToRefresh);
    else this.restart(1);
  }

  restart(pageCount) {
    this.scan = new FolderScan(this.place.bucket, this.place.folder, this.view);
    this.pagesToRefresh = Math.max(pageCount, FIRST_PART_PAGES);
    return this.load(pageCount);
  }

  refresh() {
    return this.restart(Math.max(1, this.scan.pageCount));
  }

  async afterChange() {
    this.table.select([]);
    await this.refresh();
    // The control that had the focus has gone with its row or with the selection.
    if (document.activeElement === document.body) this.results.focus({ preventScroll: true });
  }

  async open(key) {
    this.setView({ object: key });
    const { bucket, snapshot } = this.place;
    const { body } = this.table;
    const sequence = {
      keys: () => body.items.filter(({ isFolder }) => !isFolder).map((entry) => entry.key),
      hasMore: () => this.hasMoreRows,
      loadMore: () => this.load(this.scan.pageCount + 1),
    };
    const onStep = (object) => this.setView({ object });
    const onChange = () => this.refresh();
    const panel = openDetails({ bucket, key, snapshot }, { sequence, onStep, onChange });
    this.panel = panel;
    await panel.closed;
    if (this.panel !== panel) return;
    const last = body.items.findIndex((entry) => entry.key === this.view.object);
    if (this.view.object !== key && last >= 0 && body.element.isConnected) body.focusCell(last, 1);
    this.panel = null;
    this.setView({ object: "" });
  }

  get hasMoreRows() {
    return !this.scan.isComplete && this.scan.rows.length < ROWS_MAX;
  }

  loadMore() {
    const { scan, loading, error, isStopped } = this;
    if (loading || error || isStopped || !this.hasMoreRows) return;
    this.load(scan.pageCount + 1);
  }

  async selectAll() {
    if (this.scan.isComplete || (await this.load(Infinity))) this.table.select(this.scan.rows);
  }

  toggleScan() {
    if (!this.loading) {
      this.load(Infinity);
      return;
    }
    this.loading.abort();
    this.loading = null;
    this.isStopped = true;
    this.draw();
  }

  /** Loads until the scan has `pageCount` pages, or all that it needs. Resolves to its success. */
  async load(pageCount) {
    const { scan } = this;
    this.loading?.abort();
    const loading = new AbortController();
    const signal = AbortSignal.any([this.signal, loading.signal]);
    Object.assign(this, { loading, error: null, isStopped: false });
    try {
      if (this.view.showsDeleted && scan.pageCount === 0) {
        this.draw();
        const known = this.place.retention?.versioning;
        this.place.retention = await retentionOf(this.bucket, signal);
        if ((known === "Off") !== (this.place.retention.versioning === "Off")) this.drawFolderBar();
      }
      const wantedCount = Math.max(pageCount, this.pagesToRefresh);
      const wantsPage = () => scan.pageCount < wantedCount || scan.needsAllPages || !scan.rows.length;
      while (!scan.isComplete && wantsPage()) {
        this.draw();
        await scan.loadPage(signal);
      }
    } catch (error) {
      if (this.loading !== loading) return false;
      this.error = error;
    }
    this.loading = null;
    this.draw();
    return !this.error;
  }

  draw() {
    const { scan, table, results, error, loading } = this;
    if (this.signal.aborted) return;
    const hasFailed = Boolean(error) && scan.pageCount === 0;
    this.spinner.hidden = !loading;
    this.folderBar.hidden = hasFailed;
    this.scanButton.hidden = scan.isComplete || scan.pageCount === 0;
    const label = loading ? "Stop" : "Load all";
    if (this.scanButton.textContent !== label) fill(this.scanButton, label);
    fill(this.summary, scan.scannedCount > 0 && summarize(scan));
    const onclick = () => this.load(scan.pageCount + 1);
    const retry = button("Try again", { kind: "small", onclick });
    const gap = error && notice("danger", `The list is incomplete. ${error.message} `, retry);
    fill(this.failure, !hasFailed && gap);
    this.place.hidden = scan.hidden;
    const isShallow = scan.isSearch && !scan.isDeep && !hasFailed;
    fill(this.caveat, hiddenNotice(scan.hidden), isShallow && notice("info", SHALLOW));

    results.ariaBusy = loading && scan.pageCount < this.pagesToRefresh ? "true" : null;
    if (results.ariaBusy) return;
    if (scan.rows.length === 0) {
      fill(results, h("div", { class: "card" }, hasFailed ? this.errorView() : this.emptyView()));
    } else if (!table.element.isConnected) {
      fill(results, table.element);
    }
    this.partsNote.hidden = !scan.isSortedInParts || scan.rows.length === 0;
    table.show(scan, this.view.showsDeleted);
    this.panel?.stepper.draw();
  }

  emptyView() {
    const { scan, place } = this;
    if (this.loading) return loadingState("Searching…");
    if (!scan.isComplete) return emptyState("search", "Nothing so far", "The scan is incomplete.");
    if (this.isFiltered) {
      const text = "“Name contains” also searches subfolders. “Starts with” is case-sensitive.";
      return emptyState("search", "No matches", text);
    }
    if (this.expectsUploads()) return loadingState("Uploading…");
    if (place.snapshot) return emptyState("history", "The snapshot has no objects here");
    const title = `This ${place.folder ? "folder" : "bucket"} is empty`;
    const advice = "Drop files or folders here, or use the upload buttons.";
    return emptyState("upload", title, !place.may.reason("PutObject") && advice);
  }

  errorView() {
    const { error, place, view } = this;
    if (error.status === 403) {
      const reason = place.may.reason("ListObjectsV2");
      return deniedState(reason || error.message, view.prefix, this.hrefOf);
    }
    if (error.code !== "NoSuchBucket") return errorState(error, () => this.refresh());
    const back = button("Show buckets", { href: "#/buckets" });
    return emptyState("bucket", "No such bucket", `There is no bucket “${place.bucket}”.`, back);
  }
}

function snapshotHeader({ snapshot: { bucket, name, alias, time_ms: timeMs }, folder }) {
  const href = bucketHref(bucket, "objects", { prefix: folder });
  const text = ` is a read-only snapshot of ${formatExactTime(timeMs)}. S3 clients read it as `;
  return [
    bucketHeader(bucket, "snapshots", button("Show current objects", { href })),
    notice("info", h("b", {}, name), text, h("code", {}, `s3://${alias}/`)),
  ];
}

/** Says what the rows are, and never presents a part of the folder as the whole. */
function summarize({ rows, filter, matchCount, scannedCount, isComplete, needsAllPages }) {
  const scanned = `${isComplete ? "" : "the first "}${plural(scannedCount, "item")}`;
  const cut = matchCount > rows.length ? `; ${formatCount(rows.length)} are shown` : "";
  if (filter) return `Found ${formatCount(matchCount)} in ${scanned}${cut}`;
  if (!isComplete || cut) return `${needsAllPages ? "Sorted" : "Loaded"} ${scanned}${cut}`;
  const live = rows.filter(({ isDeleted }) => !isDeleted);
  const size = live.some(({ isFolder }) => !isFolder) ? ` of ${formatBytes(sizeOf(live))}` : "";
  const deleted = rows.length > live.length && `${formatCount(rows.length - live.length)} deleted`;
  return [describe(live) + size, deleted].filter(Boolean).join(", ");
}
