/** Shows the keys that have changed since a snapshot. */

import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { formatBytes, formatCount, plural, visible } from "../lib/format.js";
import { compareNames } from "../lib/sorting.js";
import { badge, field, load, notice } from "../lib/ui.js";
import { filteredTable } from "../pages/shared/filtered-table.js";
import { select } from "../pages/shared/widgets.js";
import { request } from "./requests.js";

const CHANGES_MAX = 10000;
/** The label and tone of each kind of change. A rollback does the opposite of the change. */
const SINCE = {
  added: ["added", "ok"],
  changed: ["changed", "warning"],
  deleted: ["deleted", "danger"],
};
export const ROLLBACK = {
  deleted: ["will be restored", "ok"],
  changed: ["will be replaced", "warning"],
  added: ["will be deleted", "danger"],
  kept: ["will be kept", "warning"],
};
const COLUMNS = [
  { label: "Key", class: "grow", cell: ({ key }) => h("span", { class: "exact" }, visible(key)) },
  { label: "Size", class: "number optional", cell: ({ size }) => formatBytes(size) },
];

export function diffDialog({ bucket, name: from }, snapshots) {
  const others = snapshots.filter(({ name }) => name !== from).map(({ name }) => [name, name]);
  let changes = changeList(bucket, { from });
  const onchange = () => {
    const previous = changes;
    changes = changeList(bucket, { from, to: to.value || null });
    previous.replaceWith(changes);
  };
  const to = select([["", "The current objects"], ...others], { onchange });
  const content = [field("Compare with", to), changes];
  openDialog({ title: `Changes since ${from}`, kind: "wide", content });
}

/** Returns an element that loads the diff of {from, to, prefix} while it is in the document. */
export function changeList(bucket, range, labels = SINCE) {
  const kindOf = (row) => (row.is_kept && labels.kept ? "kept" : row.change);
  const cell = (row) => [
    badge(...labels[kindOf(row)]),
    row.is_lost && [" ", badge("lost in the snapshot", "danger")],
  ];
  const columns = [{ label: "Change", cell }, ...COLUMNS];
  const element = h("div", { class: "stack" });
  load(element, async () => {
    const rows = [];
    let page;
    do {
      page = await request("GET", bucket, "diff", { ...range, after: page?.next });
      rows.push(...page.changes);
    } while (page.next && rows.length < CHANGES_MAX && element.isConnected);
    if (rows.length === 0) return notice("ok", "No object differs.");
    rows.sort((a, b) => compareNames(a.key, b.key));
    const count = (kind) => rows.filter((row) => kindOf(row) === kind).length;
    const kinds = Object.keys(labels).filter((kind) => kind !== "kept" || count(kind));
    const lostCount = rows.filter((row) => row.is_lost).length;
    return [
      page.next && notice("warning", "This list is incomplete. “sos snapshot diff” shows all keys."),
      lostCount > 0 &&
        notice("danger", `The data of ${plural(lostCount, "object")} in ${range.from} is lost.`),
      h("b", {}, kinds.map((kind) => `${formatCount(count(kind))} ${labels[kind][0]}`).join(", ")),
      filteredTable({ noun: "changes", columns, rows, searchText: ({ key }) => key }),
    ];
  });
  return element;
}
