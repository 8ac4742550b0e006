/** The side panel of one object: its actions, preview, metadata and versions. */

import { openDialog } from "../lib/dialog.js";
import { fill, h, uniqueId } from "../lib/dom.js";
import { button, load } from "../lib/ui.js";
import { deleteEntries } from "./delete.js";
import { nameOf } from "./keys.js";
import { metadataTab } from "./metadata.js";
import { downloadLink } from "./object.js";
import { previewTab } from "./preview.js";
import { renameObject } from "./rename.js";
import { share } from "./share.js";
import { versionsTab } from "./versions.js";

/** Opens the panel for an entry of a listing. `onChange` is called when the object changes. */
export function openDetails(bucket, { key, isDeleted }, onChange) {
  const object = { bucket, key };
  const versionsChanged = () => {
    onChange();
    // The actions and the other tabs were left out, because the object did not exist.
    if (isDeleted) drawer.close();
    else tabs.select("Versions");
  };
  const closeAfter = async (dialog) => {
    if (!(await dialog)) return;
    drawer.close();
    onChange();
  };
  const remove = () => closeAfter(deleteEntries(bucket, [{ key }]));
  const actions = h(
    "div",
    { class: "row" },
    button("Download", { icon: "download", kind: "primary", ...downloadLink(object) }),
    button("Share", { icon: "link", onclick: () => share(object) }),
    button("Rename", { icon: "edit", onclick: () => closeAfter(renameObject(object)) }),
    button("Delete", { icon: "trash", onclick: remove }),
  );
  const tabs = tabGroup({
    ...(!isDeleted && { Preview: () => previewTab(object), Metadata: () => metadataTab(object) }),
    Versions: () => versionsTab(object, versionsChanged),
  });
  const content = [!isDeleted && actions, tabs.elements];
  const drawer = openDialog({ title: nameOf(key), kind: "drawer", content });
  // A press on the backdrop arrives at the dialog itself, left of its edge.
  drawer.addEventListener("mousedown", (event) => {
    if (event.target === drawer && event.offsetX < 0) drawer.close();
  });
  tabs.select(isDeleted ? "Versions" : "Preview");
}

/** Tabs with the keyboard behaviour of the ARIA pattern. `producers` maps labels to content. */
function tabGroup(producers) {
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
  return { elements: [list, panel], select };
}
