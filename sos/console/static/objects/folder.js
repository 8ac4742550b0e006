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
import { headersToStore, writeCondition } from "./object.js";
import { confirmUploads } from "./overwrite.js";

export function breadcrumbs(bucket, folder, hrefOf) {
  const levels = [{ name: bucket, prefix: "" }, ...levelsOf(folder)];
  const item = ({ name, prefix }) => {
    const attributes = { href: hrefOf(prefix), "aria-current": prefix === folder && "page" };
    return h("li", {}, icon(prefix ? "chevron-right" : "bucket"), h("a", attributes, name));
  };
  return h("nav", { class: "breadcrumbs", "aria-label": "Folder" }, h("ol", {}, levels.map(item)));
}

/** Returns the buttons that add to the folder, and accepts drops until `signal` aborts. */
export function folderActions({ bucket, folder, may }, hrefOf, signal) {
  const refusal = may.reason("PutObject");
  const upload = async (chosen) => {
    const login = session.csrf_token;
    try {
      if (refusal || chosen.length === 0) throw new Error(refusal || "There are no files.");
      const named = chosen.map(({ path, file }) => ({ key: folder + path, file }));
      const confirmed = await confirmUploads(bucket, named);
      if (session.csrf_token === login) enqueue(bucket, confirmed);
    } catch (error) {
      toast(`Nothing was uploaded. ${error.message}`, "danger");
    }
  };
  const files = fileInput({ isFolder: false }, upload);
  const directory = fileInput({ isFolder: true }, upload);
  const title = `Drop to upload to ${visible(`${bucket}/${folder}`)}`;
  const message = refusal
    ? emptyState("lock", "You cannot upload here", refusal)
    : emptyState("upload", title, "The console asks before it replaces an object.");
  const overlay = h("div", { class: "drop-overlay", hidden: true }, message);
  acceptDrops(overlay, upload, signal);
  const create = () => createFolder(bucket, folder, hrefOf);
  const buttons = [
    button("New folder", { icon: "folder-plus", onclick: create }),
    button("Upload folder", { icon: "folder-up", onclick: () => directory.click() }),
    button("Upload files", { icon: "upload", kind: "primary", onclick: () => files.click() }),
  ];
  return [buttons.map((control) => may.guard(control, "PutObject")), files, directory, overlay];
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
        await s3("PUT", { bucket, key, headers: headersToStore(writeCondition(null)) });
      } catch (error) {
        throw error.status === 412 ? new Error("This folder exists already.") : error;
      }
      return key;
    },
  });
  if (created) navigate(hrefOf(created));
}

/** Returns the prefixes that the key is limited to, if `prefix` lies above them and not in one. */
export function ownPrefixes(prefix) {
  const own = session.prefixes ?? [];
  if (own.some((each) => prefix.startsWith(each))) return [];
  return own.filter((each) => each.startsWith(prefix));
}

/** For a listing that was denied: gives the reason, and offers prefixes where that can help. */
export function deniedState(reason, prefix, hrefOf) {
  const own = session.prefixes ?? [];
  if (own.length > 0 && !own.some((each) => prefix.startsWith(each))) {
    const links = own.map((each) => button(visible(each), { icon: "folder", href: hrefOf(each) }));
    return emptyState("folder", "Choose a folder", "Your key is limited to these.", ...links);
  }
  const state = emptyState("lock", "You cannot list this folder", reason);
  if (session.is_root || own.length > 0) return state;
  const input = h("input", { "aria-label": "Prefix", placeholder: "team/", required: true });
  const onsubmit = (event) => {
    event.preventDefault();
    navigate(hrefOf(input.value));
  };
  const open = button("Open prefix", { type: "submit" });
  const form = h("form", { class: "row nowrap", onsubmit }, input, open);
  const hint = h("p", {}, "If your access is limited to a prefix, open that prefix.");
  state.append(hint, h("div", { class: "row" }, form));
  return state;
}
