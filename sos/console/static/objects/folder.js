/** The controls that depend on the current folder: its path, and ways to add to it. */

import { session } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { visible } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { navigate } from "../lib/router.js";
import { s3 } from "../lib/s3.js";
import { toast } from "../lib/toast.js";
import { button, emptyState, field } from "../lib/ui.js";
import { acceptDrops, fileInput } from "../uploads/pick.js";
import { enqueue } from "../uploads/queue.js";
import { levelsOf } from "./keys.js";

export function breadcrumbs(bucket, folder, hrefOf) {
  const levels = [{ name: bucket, prefix: "" }, ...levelsOf(folder)];
  const item = ({ name, prefix }) => {
    const attributes = { href: hrefOf(prefix), "aria-current": prefix === folder && "page" };
    return h("li", {}, icon(prefix ? "chevron-right" : "bucket"), h("a", attributes, name));
  };
  return h("nav", { class: "breadcrumbs", "aria-label": "Folder" }, h("ol", {}, levels.map(item)));
}

/** Returns the buttons that add to the folder, and accepts drops until `signal` aborts. */
export function folderActions(bucket, folder, hrefOf, signal) {
  const upload = (files) => {
    if (files.length === 0) toast("There are no files to upload.", "danger");
    else enqueue(bucket, folder, files);
  };
  const files = fileInput({ isFolder: false }, upload);
  const directory = fileInput({ isFolder: true }, upload);
  const title = `Drop to upload to ${visible(`${bucket}/${folder}`)}`;
  const message = emptyState("upload", title, "Objects with the same name are replaced.");
  const overlay = h("div", { class: "drop-overlay", hidden: true }, message);
  acceptDrops(overlay, upload, signal);
  const create = () => createFolder(bucket, folder, hrefOf);
  return [
    button("New folder", { icon: "folder-plus", onclick: create }),
    button("Upload folder", { icon: "folder-up", onclick: () => directory.click() }),
    button("Upload files", { icon: "upload", kind: "primary", onclick: () => files.click() }),
    [files, directory, overlay],
  ];
}

async function createFolder(bucket, folder, hrefOf) {
  const name = h("input", { required: true, spellcheck: "false", autocapitalize: "off" });
  const created = await formDialog({
    title: "New folder",
    content: field("Name", name, "A folder is an empty object whose key ends in a slash."),
    submitLabel: "Create",
    async submit() {
      const key = folder + name.value.replace(/\/?$/, "/");
      try {
        await s3("PUT", { bucket, key, headers: { "If-None-Match": "*" } });
      } catch (error) {
        throw error.status === 412 ? new Error("This folder exists already.") : error;
      }
      return key;
    },
  });
  if (created) navigate(hrefOf(created));
}

/** For a listing that was denied: offers the prefixes that the key may list. */
export function prefixChooser(error, hrefOf) {
  const known = (session.prefixes ?? []).map((prefix) =>
    button(visible(prefix), { icon: "folder", href: hrefOf(prefix) }),
  );
  const input = h("input", { "aria-label": "Prefix", placeholder: "team/", required: true });
  const onsubmit = (event) => {
    event.preventDefault();
    navigate(hrefOf(input.value));
  };
  const open = button("Open prefix", { type: "submit" });
  const form = h("form", { class: "row nowrap", onsubmit }, input, open);
  const state = emptyState("lock", "You cannot list this folder", error.message);
  const hint = h("p", {}, "If your access is limited to a prefix, open that prefix.");
  state.append(hint, h("div", { class: "row" }, known.length > 0 ? known : form));
  return state;
}
