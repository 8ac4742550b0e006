/** The forms that edit an object's metadata and tags. */

import { formDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { childText, s3Xml } from "../lib/s3.js";
import { field, notice, progressBar } from "../lib/ui.js";
import { pairRows } from "../pages/shared/pair-rows.js";
import { textInput } from "../pages/shared/widgets.js";
import { copyObject } from "./copy.js";
import { versioningOf } from "./listing.js";
import {
  decodeHeader, encodeHeader, head, isPlainText, METADATA_HEADERS, pickHeaders, putTags,
  SYSTEM_METADATA, target, USER_METADATA, userMetadataOf, writeCondition,
} from "./object.js";
import { SUSPENDED_WARNING } from "./overwrite.js";

const HEADER_NAME = /^[a-z0-9!#$%&'*+.^_`|~-]+$/;
const CHANGED = "The object has changed since you opened this form. Close it and start again.";
const UNKNOWN_ACL = "You may not read the object's ACL. If it has one, saving removes it.";

export function editTags(object, tags) {
  const editor = pairEditor("Tag", tags);
  return formDialog({
    title: "Edit tags",
    content: editor.element,
    submitLabel: "Save",
    submit: () => putTags(object, editor.read()),
  });
}

/** S3 changes metadata by copying an object onto itself. Resolves to true after saving. */
export async function editMetadata(object) {
  const [{ size, headers: opened }, versioning, acl] = await Promise.all([
    head(object),
    versioningOf(object.bucket),
    grantHeaders(object),
  ]);
  const inputs = Object.entries(SYSTEM_METADATA).map(([name, label]) => {
    return { name, label, input: textInput({ value: decodeHeader(opened[name] ?? "") }) };
  });
  const editor = pairEditor("Entry", userMetadataOf(opened));
  const progress = h("div", { class: "slot" });
  const onProgress = (fraction) => fill(progress, progressBar("Save", fraction, 1));
  const effect = versioning === "Enabled" ? "adds a version" : "sets a new modification time";

  async function submit(signal) {
    const metadata = { ...systemHeaders(inputs), ...userHeaders(editor.read(), opened) };
    const grants = await grantHeaders(object);
    // The ETag covers only the bytes, so it cannot reveal another edit of the metadata.
    const { headers: current } = await head(object);
    if (fingerprint(current) !== fingerprint(opened)) throw new Error(CHANGED);
    const source = { ...object, size, etag: opened.etag };
    const headers = { ...grants, ...lockHeaders(current), ...writeCondition(source) };
    try {
      await copyObject(source, object, { headers, metadata, signal, onProgress });
    } catch (error) {
      throw error.status === 412 ? new Error(CHANGED) : error;
    }
  }

  return formDialog({
    title: "Edit metadata",
    kind: "wide",
    content: [
      h("div", { class: "grid" }, inputs.map(({ label, input }) => field(label, input))),
      h("h3", {}, "User metadata"),
      editor.element,
      h("p", { class: "hint" }, `Saving copies the object onto itself, which ${effect}.`),
      versioning === "Suspended" && notice("warning", SUSPENDED_WARNING),
      !acl && notice("warning", UNKNOWN_ACL),
      progress,
    ],
    submitLabel: "Save",
    submit,
  });
}

function fingerprint(headers) {
  return JSON.stringify([headers.etag, pickHeaders(headers, METADATA_HEADERS)]);
}

function systemHeaders(inputs) {
  const filled = inputs.filter(({ input }) => input.value.trim());
  const invalid = filled.find(({ input }) => !isPlainText(input.value));
  if (invalid) throw new Error(`${invalid.label} may contain only ASCII characters.`);
  return Object.fromEntries(filled.map(({ name, input }) => [name, input.value]));
}

function userHeaders(pairs, stored) {
  const headers = {};
  for (const [name, value] of pairs) {
    const short = name.trim().toLowerCase().replace(/^x-amz-meta-/, "");
    const header = USER_METADATA + name in stored ? USER_METADATA + name : USER_METADATA + short;
    if (!HEADER_NAME.test(short)) {
      throw new Error(`“${name}” is not a valid name. Use ASCII letters, digits and hyphens.`);
    }
    if (header in headers) throw new Error(`The name “${short}” is used twice.`);
    // An untouched value keeps its bytes, even the line breaks that an input drops.
    const shown = header in stored && decodeHeader(stored[header]).replace(/[\r\n]/g, "");
    headers[header] = value === shown ? stored[header] : encodeHeader(value);
  }
  return headers;
}

/** Returns the headers that give a copy the object's ACL, or null if the ACL may not be read. */
async function grantHeaders(object) {
  const root = await s3Xml("GET", target(object, { acl: "" })).catch((error) => {
    if (error.status !== 403) throw error;
  });
  if (!root) return null;
  const owner = `id="${root.querySelector("Owner > ID")?.textContent}"`;
  const headers = {};
  for (const grant of root.querySelectorAll("Grant")) {
    const name = `x-amz-grant-${childText(grant, "Permission").toLowerCase().replace("_", "-")}`;
    const who = grant.querySelector("ID, URI");
    const grantee = `${who?.localName.toLowerCase()}="${who?.textContent}"`;
    headers[name] = name in headers ? `${headers[name]}, ${grantee}` : grantee;
  }
  // A bucket with ACLs disabled refuses even a grant to the owner.
  return Object.values(headers).every((grantees) => grantees === owner) ? {} : headers;
}

function lockHeaders(stored) {
  const until = Date.parse(stored["x-amz-object-lock-retain-until-date"]);
  const isHeld = stored["x-amz-object-lock-legal-hold"] === "ON";
  return {
    ...(until > Date.parse(stored.date) && pickHeaders(stored, /^x-amz-object-lock-(mode|retain)/)),
    ...(isHeld && { "x-amz-object-lock-legal-hold": "ON" }),
  };
}

/** An empty list starts with one blank row. */
function pairEditor(noun, initial) {
  return pairRows(noun, initial.length > 0 ? initial : [["", ""]]);
}
