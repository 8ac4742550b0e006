/** Renames an object with RenameObject, which is atomic and copies no bytes. */

import { formDialog } from "../lib/dialog.js";
import { visible } from "../lib/format.js";
import { s3 } from "../lib/s3.js";
import { toast } from "../lib/toast.js";
import { field } from "../lib/ui.js";
import { textInput } from "../pages/shared/widgets.js";
import { randomToken } from "../uploads/retry.js";
import { folderOf, nameOf } from "./keys.js";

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
    async submit() {
      const newKey = destinationOf(key, input.value);
      if (input.value === unchanged || newKey === key) {
        throw new Error("Enter a key that differs from the current one.");
      }
      if (!tokens.has(newKey)) tokens.set(newKey, randomToken());
      const headers = {
        "x-amz-rename-source": `/${bucket}/${encodeURIComponent(key)}`,
        "x-amz-client-token": tokens.get(newKey),
        "If-None-Match": "*",
      };
      try {
        await s3("PUT", { bucket, key: newKey, query: { renameObject: "" }, headers });
      } catch (error) {
        if (error.status === 412) error.message = `${visible(newKey)} exists already.`;
        throw error;
      }
      toast(`Renamed to ${visible(newKey)}.`);
    },
  });
  input.setSelectionRange(folderOf(key).length, key.length);
  return done;
}
