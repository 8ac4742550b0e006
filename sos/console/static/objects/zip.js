/** Downloads entries as a zip archive, which the node streams to the browser's download list. */

import { api } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { plural, visible } from "../lib/format.js";
import { toast } from "../lib/toast.js";
import { button, notice } from "../lib/ui.js";
import { pause, withRetries } from "../uploads/retry.js";
import { amount, nameList } from "./bulk.js";

const POLL_MS = 500;
const SELECTION_TOO_LARGE = "The selection is too large. Download the whole folder instead.";

/** The names in the archive are relative to `folder`. */
export async function downloadZip(bucket, folder, entries) {
  const names = (isFolder) =>
    entries.filter((e) => Boolean(e.isFolder) === isFolder).map((e) => e.key.slice(folder.length));
  const body = { bucket, folder, keys: names(false), prefixes: names(true) };
  try {
    const { id } = await api("POST", "zip", { body });
    h("a", { href: `api/zip?id=${id}`, download: "" }).click();
    await showProgress(id, entries);
  } catch (error) {
    toast(error.status === 413 ? SELECTION_TOO_LARGE : error.message, "danger");
  }
}

async function showProgress(id, entries) {
  const text = h("span", { role: "status" }, "Starting…");
  let isCancelled = false;
  const cancel = () => {
    isCancelled = true;
    api("DELETE", `zip?id=${id}`).catch((error) => toast(error.message, "danger"));
  };
  const dialog = openDialog({
    title: "Downloading a zip",
    content: [nameList(entries), h("div", { class: "row" }, h("i", { class: "spinner" }), text)],
    actions: [
      button("Cancel download", { onclick: cancel }),
      button("Continue in background", { onclick: () => dialog.close() }),
    ],
  });
  const result = await follow(id, text).finally(() => dialog.close());
  if (result.state === "done") {
    const renamed = result.renamed ? ` Changed ${plural(result.renamed, "unsafe name")}.` : "";
    toast(`Sent a zip of ${amount(result.objects, result.size_bytes)}.${renamed}`);
  } else if (isCancelled) {
    toast("Cancelled the download.");
  } else {
    const advice = h("p", {}, "Discard any file that the browser has saved.");
    const content = [notice("danger", visible(result.error)), advice];
    openDialog({ title: "The zip is incomplete", content });
  }
}

async function follow(id, text) {
  for (;;) {
    await pause(POLL_MS);
    const progress = await withRetries(() => api("GET", `zip/progress?id=${id}`));
    if (["done", "failed"].includes(progress.state)) return progress;
    fill(text, `${amount(progress.objects, progress.size_bytes)} so far`);
  }
}
