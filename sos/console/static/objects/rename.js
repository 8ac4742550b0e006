/** Renames an object with RenameObject, which is atomic and copies no bytes. */

import { formDialog } from "../lib/dialog.js";
import { visible } from "../lib/format.js";
import { s3 } from "../lib/s3.js";
import { field } from "../lib/ui.js";
import { textInput } from "../pages/shared/widgets.js";
import { randomToken } from "../uploads/retry.js";
import { folderOf, nameOf } from "./keys.js";
import { findObjects } from "./listing.js";
import { ASK_FOR_CHANGE, CHANGE_HEADER } from "./object.js";
import { canUndo, UndoLog } from "./undo.js";

const HINT = "To move the object into a folder and keep its name, end the key with a /.";

/** Text that ends in "/" names a folder, and "/" alone names the top of the bucket. */
function destinationOf(key, text) {
  if (!text.endsWith("/")) return text;
  const name = key.slice(folderOf(key).length);
  if (!name) throw new Error("Add a name after the last /.");
  return text === "/" ? name : text + name;
}

/** Asks for the new key. Resolves to true after the rename, or to null if the user cancels. */
export function renameObject({ bucket, key }) {
  const input = textInput({ class: "mono", required: true, value: key });
  // An input drops line breaks, so its first value can differ from the key.
  const unchanged = input.value;
  // With the same token, a second attempt after a lost response returns the first result.
  const tokens = new Map();
  const done = formDialog({
    title: `Rename ${nameOf(key)}`,
    content: field("New key", input, HINT),
    submitLabel: "Rename",
    async submit(signal) {
      const newKey = destinationOf(key, input.value);
      if (input.value === unchanged || newKey === key) {
        throw new Error("Enter a key that differs from the current one.");
      }
      if (!tokens.has(newKey)) tokens.set(newKey, randomToken());
      const headers = {
        "x-amz-rename-source": `/${bucket}/${encodeURIComponent(key)}`,
        "x-amz-client-token": tokens.get(newKey),
        "If-None-Match": "*",
        ...ASK_FOR_CHANGE,
      };
      const log = new UndoLog();
      const isUndoable =
        (await canUndo(bucket, key, ["deletion"])) && (await canUndo(bucket, newKey, ["creation"]));
      const listed = isUndoable ? (await findObjects(bucket, [key])).get(key) : undefined;
      signal.throwIfAborted();
      try {
        const query = { renameObject: "" };
        const response = await s3("PUT", { bucket, key: newKey, query, headers });
        const change = response.headers.get(CHANGE_HEADER);
        const replaced = { ...listed, etag: response.headers.get("ETag") };
        if (isUndoable) log.add({ bucket, key, change, replaced }, { bucket, key: newKey, change });
      } catch (error) {
        if (error.status === 412) error.message = `${visible(newKey)} exists already.`;
        throw error;
      }
      log.announce(`Renamed to ${visible(newKey)}.`);
    },
  });
  input.setSelectionRange(folderOf(key).length, key.length);
  return done;
}
