/** Collects {path, file} pairs from a file chooser or from drag and drop. */

import { h } from "../lib/dom.js";
import { toast } from "../lib/toast.js";

/** Returns a hidden file input; its `click()` opens the chooser. */
export function fileInput({ isFolder }, onFiles) {
  const attributes = { type: "file", hidden: true, multiple: true, webkitdirectory: isFolder };
  const input = h("input", attributes);
  input.addEventListener("change", () => {
    onFiles([...input.files].map((file) => ({ path: file.webkitRelativePath || file.name, file })));
    input.value = "";
  });
  return input;
}

/** Accepts files and folders anywhere in the window, and shows `overlay` during the drag. */
export function acceptDrops(overlay, onFiles, signal) {
  let depth = 0;
  const on = (type, handle) => {
    const listener = (event) => {
      if (!event.dataTransfer?.types.includes("Files")) return;
      if (document.querySelector("dialog[open]")) return;
      handle(event);
      overlay.hidden = depth <= 0;
    };
    window.addEventListener(type, listener, { signal });
  };
  on("dragenter", () => depth++);
  on("dragleave", () => depth--);
  on("drop", async (event) => {
    depth = 0;
    try {
      onFiles(await droppedFiles(event.dataTransfer));
    } catch (error) {
      toast(`Nothing was uploaded, because a file cannot be read: ${error.message}`, "danger");
    }
  });
}

async function droppedFiles(transfer) {
  // The items are only readable until the first await.
  const items = [...transfer.items]
    .filter((item) => item.kind === "file")
    .map((item) => ({ entry: item.webkitGetAsEntry(), file: item.getAsFile() }));
  const found = [];
  for (const { entry, file } of items) {
    if (entry?.isDirectory) await collect(entry, `${entry.name}/`, found);
    else found.push({ path: file.name, file });
  }
  return found;
}

/** Appends the files below a directory. An empty directory becomes an empty object, "name/". */
async function collect(directory, path, found) {
  const reader = directory.createReader();
  const countBefore = found.length;
  for (;;) {
    const batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (batch.length === 0) break;
    for (const entry of batch) {
      if (entry.isDirectory) {
        await collect(entry, `${path}${entry.name}/`, found);
      } else {
        const file = await new Promise((resolve, reject) => entry.file(resolve, reject));
        found.push({ path: path + entry.name, file });
      }
    }
  }
  if (found.length === countBefore) found.push({ path, file: new Blob() });
}
