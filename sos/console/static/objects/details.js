/** The side panel of one object: its actions, preview, metadata and versions. */

import { openDialog } from "../lib/dialog.js";
import { fill, h, uniqueId } from "../lib/dom.js";
import { bucketHref } from "../lib/router.js";
import { button, load, notice } from "../lib/ui.js";
import { actionButton, objectPermissions, writeActions } from "./actions.js";
import { folderOf, nameOf } from "./keys.js";
import { findObjects } from "./listing.js";
import { metadataTab } from "./metadata.js";
import { downloadLink, head } from "./object.js";
import { previewTab } from "./preview.js";
import { renameObject } from "./rename.js";
import { linksTab, share } from "./share.js";
import { Stepper } from "./stepper.js";
import { versionsTab } from "./versions.js";

/**
 * Opens the panel of {bucket, key, snapshot}, which can move on to the other keys of `sequence`.
 * Returns its Stepper, and the promise `closed`.
 */
export function openDetails(first, { sequence, onStep, onChange }) {
  let current = first;
  let currentTab = "Preview";
  const content = h("div", { class: "stack" });
  const drawer = openDialog({ title: nameOf(first.key), kind: "drawer", content });
  const heading = drawer.querySelector("h2");
  const stepper = new Stepper(sequence, first.key, (key) => {
    current = { ...first, key };
    fill(heading, nameOf(key));
    if (!stepper.element.contains(document.activeElement)) heading.focus();
    onStep(key);
    show();
  });
  heading.after(stepper.element);
  // The focus starts here, because the arrow keys would switch tabs if a tab had it.
  heading.tabIndex = -1;
  heading.focus();
  drawer.addEventListener("keydown", (event) => stepper.onKeyDown(event));
  // A press on the backdrop arrives at the dialog itself, left of its edge.
  drawer.addEventListener("mousedown", (event) => {
    if (event.target === drawer && event.offsetX < 0) drawer.close();
  });
  const closeChanged = () => {
    drawer.close();
    onChange();
  };
  const showChanged = (tab) => async () => {
    currentTab = tab;
    onChange();
    (await show()).querySelector("[aria-selected=true]")?.focus();
  };

  async function produce(object, container) {
    const [may, isMissing] = await Promise.all([
      objectPermissions(object),
      head(object).then(() => false, (error) => error.status === 404),
    ]);
    if (!container.isConnected) return null;
    const versions = { Versions: () => versionsTab(object, may, showChanged("Versions")) };
    if (isMissing && object.snapshot) return notice("info", "The snapshot has no such object.");
    if (isMissing) {
      const text = "This object has been deleted, or never existed.";
      return [notice("info", text, " ", snapshotsLink(object)), tabGroup(versions, "Versions")];
    }
    const producers = {
      Preview: () => previewTab(object),
      Metadata: () => metadataTab(object, may, showChanged("Metadata")),
      ...(object.snapshot ? {} : versions),
      Links: () => linksTab(object),
    };
    const tabs = tabGroup(producers, currentTab, (label) => {
      currentTab = label;
    });
    return [actions(object, may, closeChanged), snapshotsLink(object), tabs];
  }

  /** Each object has its own container, so a slow answer cannot replace a later one. */
  async function show() {
    const object = current;
    const container = h("div", { class: "stack" });
    fill(content, container);
    await load(container, () => produce(object, container));
    return container;
  }

  show();
  return { stepper, closed: new Promise((resolve) => drawer.addEventListener("close", resolve)) };
}

function snapshotsLink({ bucket, key, snapshot }) {
  const href = bucketHref(snapshot?.bucket ?? bucket, "snapshots", { key });
  return h("a", { href }, "Find in snapshots");
}

function actions(object, may, onChange) {
  const place = { ...object, folder: folderOf(object.key), may, onChange };
  const entries = async () => [await currentEntry(object)];
  const rename = async () => (await renameObject(object)) && onChange();
  const link = { icon: "download", kind: "primary", ...downloadLink(object) };
  return h(
    "div",
    { class: "row" },
    may.guard(button("Download", link), "GetObject"),
    may.guard(button("Share", { icon: "link", onclick: () => share(object) }), "GetObject"),
    !object.snapshot &&
      may.guard(button("Rename", { icon: "edit", onclick: rename }), "GetObject", "DeleteObject"),
    writeActions(place).map((name) => actionButton(name, place, entries)),
  );
}

/** A listing also describes an object that the login cannot read, such as one with SSE-C. */
async function currentEntry({ bucket, key }) {
  const listed = (await findObjects(bucket, [key])).get(key);
  if (listed) return listed;
  const { size, headers } = await head({ bucket, key });
  return { key, size, etag: headers.etag };
}

/** Tabs with the keyboard behaviour of the ARIA pattern. `producers` maps labels to content. */
function tabGroup(producers, first, onSelect) {
  const labels = Object.keys(producers);
  const panel = h("div", { id: uniqueId(), role: "tabpanel", tabindex: 0 });
  const tabs = labels.map((label, index) => {
    const onkeydown = (event) => {
      const next = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: -1 }[event.key];
      if (next === undefined) return;
      event.preventDefault();
      select(labels.at(next % labels.length));
    };
    const onclick = () => select(label);
    return h("button", { role: "tab", "aria-controls": panel.id, onclick, onkeydown }, label);
  });

  function select(label) {
    onSelect?.(label);
    tabs.forEach((tab, index) => {
      const isSelected = labels[index] === label;
      Object.assign(tab, { ariaSelected: String(isSelected), tabIndex: isSelected ? 0 : -1 });
      if (isSelected) tab.focus();
    });
    // Each selection has its own container, so a slow answer cannot land in another tab.
    const container = h("div", { class: "stack" });
    fill(panel, container).ariaLabel = label;
    load(container, producers[label]);
  }

  const list = h("div", { class: "tabs", role: "tablist", "aria-label": "Object" }, tabs);
  select(first);
  return [list, panel];
}
