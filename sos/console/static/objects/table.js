/** One page of a listing, as a table with a selection. */

import { h } from "../lib/dom.js";
import { formatBytes, formatTime, visible } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { badge, button, iconButton, table } from "../lib/ui.js";
import { kindOf } from "./keys.js";
import { downloadLink } from "./object.js";
import { share } from "./share.js";

const ICONS = { image: "image", pdf: "text", text: "text" };

/**
 * `selected` is the set of selected keys; the table changes it, then calls `onSelect`.
 * `onOpen` receives an entry, and `onDelete` a list of entries.
 */
export function objectTable(entries, options) {
  const { bucket, folder, hrefOf, selected, onSelect, onOpen, onDelete } = options;
  const label = (entry) => visible(entry.key.slice(folder.length)) || "(no name)";
  const selectable = entries.filter((entry) => !entry.isDeleted);
  const all = checkbox("Select all on this page", selectable);
  const boxes = new Map(selectable.map((e) => [e, checkbox(`Select ${label(e)}`, [e])]));

  function checkbox(text, covered) {
    const onchange = ({ target }) => {
      for (const { key } of covered) selected[target.checked ? "add" : "delete"](key);
      showSelection();
      onSelect();
    };
    return h("input", { type: "checkbox", "aria-label": text, onchange });
  }

  function showSelection() {
    for (const [entry, box] of boxes) box.checked = selected.has(entry.key);
    all.checked = selected.size > 0 && selected.size === boxes.size;
    all.indeterminate = selected.size > 0 && !all.checked;
  }

  function name(entry) {
    const symbol = icon(entry.isFolder ? "folder" : (ICONS[kindOf(entry.key)] ?? "file"));
    const content = [symbol, h("span", { class: "exact" }, label(entry))];
    if (entry.isFolder) return h("a", { class: "entry", href: hrefOf(entry.key) }, content);
    const open = h("button", { class: "entry", onclick: () => onOpen(entry) }, content);
    return entry.isDeleted ? h("div", { class: "row deleted" }, open, badge("Deleted")) : open;
  }

  function actions(entry) {
    const object = { bucket, key: entry.key };
    const text = label(entry);
    if (entry.isDeleted) {
      const attributes = { "aria-label": `Restore ${text}`, onclick: () => onOpen(entry) };
      return button("Restore…", { kind: "small", ...attributes });
    }
    return [
      !entry.isFolder && [
        iconButton("download", `Download ${text}`, downloadLink(object)),
        iconButton("link", `Share ${text}`, { onclick: () => share(object) }),
      ],
      iconButton("trash", `Delete ${text}`, { onclick: () => onDelete([entry]) }),
    ];
  }

  const size = (entry) => !entry.isFolder && !entry.isDeleted && formatBytes(entry.size);
  const columns = [
    { label: all, class: "select", cell: (entry) => boxes.get(entry) },
    { label: "Name", class: "grow", cell: name },
    { label: "Size", class: "number", cell: size },
    { label: "Modified", class: "optional", cell: (entry) => formatTime(entry.modified) },
    { label: "Actions", class: "actions optional", cell: actions },
  ];
  showSelection();
  return table("Objects", columns, entries);
}
