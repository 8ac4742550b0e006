/**
 * The object browser. The route's `prefix` is the folder, followed by the text of the search.
 * With `deleted`, the listing includes the objects that can be restored.
 */

import { fill, h, keepingFocus, throttled } from "../lib/dom.js";
import { formatCount, plural, visible } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { bucketHref } from "../lib/router.js";
import {
  bucketHeader, button, emptyState, errorState, iconButton, loadingState,
} from "../lib/ui.js";
import { deleteEntries } from "../objects/delete.js";
import { openDetails } from "../objects/details.js";
import { breadcrumbs, folderActions, prefixChooser } from "../objects/folder.js";
import { folderOf } from "../objects/keys.js";
import { listObjects, listWithDeleted } from "../objects/listing.js";
import { objectTable } from "../objects/table.js";
import { events as uploadEvents } from "../uploads/queue.js";

const PAGE_SIZE = 100;
const SEARCH_MS = 200;
const REFRESH_MS = 700;

export function render(container, params, signal) {
  new ObjectBrowser(params, signal).show(container);
}

class ObjectBrowser {
  /** The cursor of each page up to the current one. */
  cursors = [null];
  /** The cursor of the next page, or null. */
  next = null;
  entries = [];
  selected = new Set();
  request = new AbortController();

  path = h("div", { class: "path" });
  results = h("div", { class: "results", tabindex: -1 });
  selectionBar = h("div", { class: "selection slot" });
  summary = h("span", { class: "muted", role: "status" });
  previousButton = button("Previous", { kind: "small", onclick: () => this.turnPage(-1) });
  nextButton = button("Next", { kind: "small", onclick: () => this.turnPage(+1) });
  pager = h("nav", { class: "row", "aria-label": "Pages" }, this.previousButton, this.nextButton);

  constructor({ bucket, prefix = "", deleted }, signal) {
    Object.assign(this, { bucket, prefix, signal });
    this.folder = folderOf(prefix);
    this.showsDeleted = Boolean(deleted);
  }

  get isLoading() {
    return Boolean(this.results.ariaBusy) && !this.signal.aborted;
  }

  hrefOf = (prefix) =>
    bucketHref(this.bucket, "objects", { prefix, deleted: this.showsDeleted && "1" });

  show(container) {
    const { bucket, folder, signal } = this;
    fill(
      container,
      bucketHeader(bucket, "objects", folderActions(bucket, folder, this.hrefOf, signal)),
      h("div", { class: "object-toolbar" }, this.path, this.filters()),
      this.results,
      h("div", { class: "row spread" }, this.summary, this.pager),
      this.selectionBar,
    );
    const refresh = throttled(() => (this.isLoading ? refresh() : this.load()), REFRESH_MS);
    const onStored = ({ detail }) => {
      if (detail.bucket === bucket && detail.key.startsWith(this.prefix)) refresh();
    };
    uploadEvents.addEventListener("stored", onStored, { signal });
    fill(this.results, loadingState());
    this.pager.hidden = true;
    this.restart();
  }

  filters() {
    const search = h("input", {
      type: "search",
      "aria-label": "Prefix search",
      placeholder: "Prefix search",
      spellcheck: "false",
      autocapitalize: "off",
      value: this.prefix.slice(this.folder.length),
    });
    const applySearch = () => {
      if (this.prefix === this.folder + search.value) return;
      this.prefix = this.folder + search.value;
      this.restart();
    };
    search.addEventListener("input", throttled(applySearch, SEARCH_MS));
    const onchange = ({ target }) => {
      this.showsDeleted = target.checked;
      this.restart();
    };
    const deleted = h("input", { type: "checkbox", checked: this.showsDeleted, onchange });
    return h(
      "div",
      { class: "row filters" },
      h("div", { class: "search", role: "search" }, icon("search"), search),
      h("label", { class: "check" }, deleted, "Show deleted"),
      iconButton("refresh", "Refresh", { onclick: () => this.load() }),
    );
  }

  /** Shows the first page for the current filters. */
  restart() {
    if (this.signal.aborted) return;
    history.replaceState(null, "", this.hrefOf(this.prefix));
    fill(this.path, breadcrumbs(this.bucket, this.folder, this.hrefOf));
    this.load([null]);
  }

  async turnPage(step) {
    if (this.isLoading) return;
    await this.load(step > 0 ? [...this.cursors, this.next] : this.cursors.slice(0, -1));
    window.scrollTo(0, 0);
  }

  /** Loads the page at the last of `cursors`. The old rows stay until the new ones arrive. */
  async load(cursors = this.cursors) {
    this.request.abort();
    this.request = new AbortController();
    this.cursors = cursors;
    const signal = AbortSignal.any([this.signal, this.request.signal]);
    const list = this.showsDeleted ? listWithDeleted : listObjects;
    const query = { prefix: this.prefix, delimiter: "/", cursor: cursors.at(-1), count: PAGE_SIZE };
    this.results.ariaBusy = "true";
    try {
      const { entries, next } = await list(this.bucket, { ...query, signal });
      // An empty object that marks this folder is not an entry. A deleted one may have had bytes.
      const isMarker = ({ key, size, isDeleted }) => key === this.folder && !size && !isDeleted;
      this.entries = entries.filter((entry) => !isMarker(entry));
      this.next = next;
      if (this.entries.length === 0 && !next && cursors.length > 1) {
        await this.load(cursors.slice(0, -1));
        return;
      }
      this.draw(this.entries.length > 0 ? null : this.emptyView());
    } catch (error) {
      if (signal.aborted) return;
      Object.assign(this, { entries: [], next: null });
      this.draw(this.errorView(error));
    }
    this.results.ariaBusy = null;
  }

  /** Draws the entries, or `state` in their place. */
  draw(state) {
    const { entries, cursors, next, selected, results } = this;
    const present = new Set(entries.filter((entry) => !entry.isDeleted).map(({ key }) => key));
    for (const key of selected) if (!present.has(key)) selected.delete(key);
    const content = state ? h("div", { class: "card" }, state) : this.table();
    keepingFocus(results, () => fill(results, content));
    this.pager.hidden = cursors.length === 1 && !next;
    this.previousButton.disabled = cursors.length === 1;
    this.nextButton.disabled = !next;
    const page = this.pager.hidden ? "" : `Page ${formatCount(cursors.length)} · `;
    fill(this.summary, entries.length > 0 && page + plural(entries.length, "item"));
    this.drawSelection();
  }

  table() {
    const { bucket, folder, hrefOf, selected } = this;
    return objectTable(this.entries, {
      bucket,
      folder,
      hrefOf,
      selected,
      onSelect: () => this.drawSelection(),
      onOpen: (entry) => openDetails(bucket, entry, () => this.load()),
      onDelete: (entries) => this.delete(entries),
    });
  }

  drawSelection() {
    const chosen = this.entries.filter((entry) => this.selected.has(entry.key));
    const clear = () => {
      this.selected.clear();
      this.draw();
    };
    const remove = () => this.delete(chosen);
    fill(
      this.selectionBar,
      chosen.length > 0 && [
        h("b", {}, `${formatCount(chosen.length)} selected`),
        button("Clear", { kind: "ghost small", onclick: clear }),
        button("Delete selected", { icon: "trash", kind: "danger small", onclick: remove }),
      ],
    );
  }

  async delete(entries) {
    if (!(await deleteEntries(this.bucket, entries))) return;
    await this.load();
    // The control that had the focus has gone with its row or with the selection.
    if (document.activeElement === document.body) this.results.focus({ preventScroll: true });
  }

  emptyView() {
    if (this.next) return emptyState("search", "Nothing on this page", "More may follow.");
    if (this.prefix !== this.folder) {
      const start = visible(this.prefix.slice(this.folder.length));
      const text = `No name in this folder starts with “${start}”. The search is case-sensitive.`;
      return emptyState("search", "No matches", text);
    }
    const title = `This ${this.folder ? "folder" : "bucket"} is empty`;
    return emptyState("upload", title, "Drop files or folders here, or use the upload buttons.");
  }

  errorView(error) {
    if (error.status === 403) return prefixChooser(error, this.hrefOf);
    if (error.code !== "NoSuchBucket") return errorState(error, () => this.load());
    const back = button("Show buckets", { href: "#/buckets" });
    return emptyState("bucket", "No such bucket", `There is no bucket “${this.bucket}”.`, back);
  }
}
