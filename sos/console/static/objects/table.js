/** The entries of a folder as a sortable table, and the bar that acts on the selected ones. */

import { fill, h } from "../lib/dom.js";
import { formatBytes, formatCount, formatTime, visible } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { sortButton, sortDirection } from "../lib/sorting.js";
import { badge, button, iconButton } from "../lib/ui.js";
import { actionButton, writeActions } from "./actions.js";
import { kindOf, levelsOf } from "./keys.js";
import { downloadLink } from "./object.js";
import { keptUntil } from "./retention.js";
import { ScrollingRows } from "./scrolling-rows.js";
import { share } from "./share.js";

const ICONS = { image: "image", pdf: "text", text: "text", audio: "play", video: "play" };

const canRestore = ({ isFolder, earlier }) => isFolder || Boolean(earlier);

export class ObjectTable {
  /** The selected keys. Each one has a row, so no action applies to what a filter hides. */
  selected = new Set();
  /** The key whose box was clicked last, where a range with Shift begins. */
  anchor = "";
  showsDeleted = false;
  selectionBar = h("div", { class: "selection slot", role: "group", "aria-label": "Selection" });

  /** `page` is the object browser. See `actionButton` for `place`. */
  constructor(place, page, signal) {
    this.place = place;
    this.page = page;
    this.body = new ScrollingRows({
      createRow: (entry) => this.createRow(entry),
      updateRow: (row, { key }) => {
        row.querySelector("input").checked = this.selected.has(key);
      },
      onNearEnd: () => page.loadMore(),
      signal,
    });
    const onchange = () => (this.all.checked ? page.selectAll() : this.select([]));
    this.all = h("input", { type: "checkbox", "aria-label": "Select all", onchange });
    this.headings = {
      name: this.heading("Name", "name", "name"),
      size: this.heading("Size", "number", "size"),
      modified: this.heading("Modified", "modified optional", "modified"),
    };
    const headings = h(
      "tr",
      { "aria-rowindex": 1 },
      h("th", { scope: "col", class: "select" }, this.all),
      Object.values(this.headings),
      h("th", { scope: "col", class: "actions optional" }, h("span", {}, "Actions")),
    );
    const head = h("thead", {}, headings);
    this.table = h("table", { "aria-label": "Objects" }, head, this.body.element);
    this.element = h("div", { class: "table-frame" }, this.table);
  }

  heading(label, className, column) {
    const control = sortButton(label, () => this.page.sortBy(column));
    return h("th", { scope: "col", class: className }, control);
  }

  show({ rows, sort, isComplete }, showsDeleted) {
    for (const [column, heading] of Object.entries(this.headings)) {
      heading.ariaSort = sortDirection(sort, column);
    }
    this.table.ariaRowCount = isComplete ? rows.length + 1 : -1;
    // The links to folders carry this setting.
    if (showsDeleted !== this.showsDeleted) this.body.reset();
    this.showsDeleted = showsDeleted;
    this.body.items = rows;
    this.select(this.selectedEntries());
  }

  selectedEntries() {
    if (this.selected.size === 0) return [];
    return this.body.items.filter(({ key }) => this.selected.has(key));
  }

  select(entries) {
    this.selected = new Set(entries.map(({ key }) => key));
    this.all.checked = entries.length > 0 && entries.length === this.body.items.length;
    this.all.indeterminate = entries.length > 0 && !this.all.checked;
    fill(this.selectionBar, entries.length > 0 && this.selectionControls(entries));
    this.body.draw();
  }

  toggle(key, { target, shiftKey }) {
    const { items } = this.body;
    const index = items.findIndex((entry) => entry.key === key);
    const anchor = shiftKey ? items.findIndex((entry) => entry.key === this.anchor) : -1;
    const other = anchor < 0 ? index : anchor;
    for (const entry of items.slice(Math.min(index, other), Math.max(index, other) + 1)) {
      this.selected[target.checked ? "add" : "delete"](entry.key);
    }
    this.anchor = key;
    this.select(this.selectedEntries());
  }

  selectionControls(entries) {
    // A search can show an entry beside its folder, which covers it already.
    const folders = new Set(entries.filter(({ isFolder }) => isFolder).map(({ key }) => key));
    const isCovered = ({ key }) =>
      levelsOf(key.slice(0, -1)).some(({ prefix }) => folders.has(prefix));
    const outer = folders.size > 0 ? entries.filter((entry) => !isCovered(entry)) : entries;
    const live = outer.filter(({ isDeleted }) => !isDeleted);
    const buttons = (names, covered) =>
      covered.length > 0 &&
      names.map((name) => {
        const options = { kind: "small", "aria-label": `${name} selected` };
        return actionButton(name, this.place, () => covered, options);
      });
    return [
      h("b", {}, `${formatCount(entries.length)} selected`),
      button("Clear", { kind: "ghost small", onclick: () => this.select([]) }),
      buttons(["Count", "Download", ...writeActions(this.place)], live),
      this.showsDeleted && [
        buttons(["Restore"], outer.filter(canRestore)),
        buttons(["Purge"], outer.filter((entry) => this.canPurge(entry))),
      ],
    ];
  }

  /** Only versions can be purged. */
  canPurge(entry) {
    const { isFolder, isDeleted, versionId } = entry;
    return isFolder ? this.place.retention?.versioning !== "Off" : Boolean(isDeleted && versionId);
  }

  createRow(entry) {
    const size = entry.isDeleted ? entry.earlier?.size : entry.size;
    const label = visible(entry.key.slice(this.place.folder.length)) || "(no name)";
    const onclick = (event) => this.toggle(entry.key, event);
    const box = h("input", { type: "checkbox", "aria-label": `Select ${label}`, onclick });
    return h(
      "tr",
      { class: entry.isDeleted && "deleted" },
      h("td", { class: "select" }, box),
      h("td", {}, this.nameCell(entry, label)),
      h("td", { class: "number" }, size !== undefined && formatBytes(size)),
      h("td", { class: "optional" }, formatTime(entry.modified)),
      h("td", { class: "actions optional" }, this.rowActions(entry, label)),
    );
  }

  nameCell(entry, label) {
    const onclick = (event) => {
      if (entry.isFolder || event.ctrlKey || event.metaKey || event.shiftKey) return;
      event.preventDefault();
      this.page.open(entry.key);
    };
    const symbol = icon(entry.isFolder ? "folder" : (ICONS[kindOf(entry.key) ?? ""] ?? "file"));
    const href = this.page.hrefOfEntry(entry);
    const attributes = { class: "entry", href, title: label, onclick };
    const link = h("a", attributes, symbol, h("span", {}, label));
    const { earlier, isDeleted, isFolder } = entry;
    const state = isDeleted ? badge("Deleted") : earlier && badge("Overwritten");
    const kept = earlier
      ? keptUntil(earlier, this.place.retention)
      : isDeleted && !isFolder && "No version is left";
    return [
      h("div", { class: "row nowrap" }, link, state),
      kept && h("div", { class: "kept", title: kept }, kept),
    ];
  }

  rowActions(entry, label) {
    const { place } = this;
    const action = (name) =>
      actionButton(name, place, () => [entry], { label: `${name} ${label}` });
    if (entry.isDeleted) {
      return [canRestore(entry) && action("Restore"), this.canPurge(entry) && action("Purge")];
    }
    const write = place.snapshot || entry.earlier ? "Restore" : "Delete";
    if (entry.isFolder) return ["Download", "Count", write].map(action);
    const object = { bucket: place.bucket, key: entry.key };
    const reads = [
      iconButton("download", `Download ${label}`, downloadLink(object)),
      iconButton("link", `Share ${label}`, { onclick: () => share(object) }),
    ];
    return [reads.map((control) => place.may.guard(control, "GetObject")), action(write)];
  }
}
