/** Shows an object's properties, user metadata and tags, and edits the tags. */

import { formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { formatBytes, formatTime, plural, visible } from "../lib/format.js";
import { toast } from "../lib/toast.js";
import { button, facts, iconButton, load } from "../lib/ui.js";
import { CUSTOMER_KEY_NEEDED, getTags, headUnlessSseC, putTags } from "./object.js";

const USER_METADATA = "x-amz-meta-";

export async function metadataTab(object) {
  const found = await headUnlessSseC(object);
  const tags = h("div", { class: "stack" });
  const showTags = () => load(tags, () => tagList(object, showTags));
  showTags();
  return [found ? storedSections(object, found) : sseCSection(object), section("Tags", tags)];
}

function keyFact(object) {
  return ["Key", h("span", { class: "mono exact" }, visible(object.key))];
}

/** S3 returns no metadata of an SSE-C object without its key. */
function sseCSection(object) {
  const properties = facts([keyFact(object), ["Encryption", "SSE-C"]]);
  return section("Properties", [properties, h("p", { class: "muted" }, CUSTOMER_KEY_NEEDED)]);
}

function storedSections(object, { size, headers }) {
  const shown = (name) => visible(decodeHeader(headers[name] ?? ""));
  const properties = facts([
    keyFact(object),
    ["Size", size < 1024 ? plural(size, "byte") : `${formatBytes(size)} (${plural(size, "byte")})`],
    ["Modified", formatTime(headers["last-modified"])],
    ["Content type", shown("content-type")],
    ["Content encoding", shown("content-encoding")],
    ["Content language", shown("content-language")],
    ["Content disposition", shown("content-disposition")],
    ["Cache control", shown("cache-control")],
    ["Expires", shown("expires")],
    ["ETag", shown("etag")],
    ["Version", shown("x-amz-version-id")],
    ["Storage class", shown("x-amz-storage-class")],
    ["Encryption", headers["x-amz-server-side-encryption"] ? "SSE-S3" : "None"],
    ["Lifecycle", shown("x-amz-expiration")],
    ["Retention mode", shown("x-amz-object-lock-mode")],
    ["Retained until", formatTime(headers["x-amz-object-lock-retain-until-date"])],
    ["Legal hold", shown("x-amz-object-lock-legal-hold")],
  ]);
  const metadata = Object.keys(headers)
    .filter((name) => name.startsWith(USER_METADATA))
    .map((name) => [name.slice(USER_METADATA.length), shown(name)]);
  return [
    section("Properties", properties),
    section("User metadata", pairList(metadata, "This object has no user metadata.")),
  ];
}

/** Values that are not ASCII arrive as encoded words (RFC 2047). */
function decodeHeader(value) {
  const unquote = (text) =>
    text
      .replaceAll("_", " ")
      .replace(/=([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  const decodeWord = (word, encoding, text) => {
    try {
      const bytes = encoding.toUpperCase() === "B" ? atob(text) : unquote(text);
      return new TextDecoder().decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
    } catch {
      return word; // The value only looks like an encoded word.
    }
  };
  return value.replace(/=\?UTF-8\?([BQ])\?([^?]*)\?=(?:\s+(?==\?))?/gi, decodeWord);
}

function section(title, content) {
  const attributes = { class: "detail-section", "aria-label": title };
  return h("section", attributes, h("h3", {}, title), content);
}

function pairList(pairs, emptyText) {
  if (pairs.length === 0) return h("p", { class: "muted" }, emptyText);
  return facts(pairs.map(([name, value]) => [visible(name), visible(value) || "(empty)"]));
}

async function tagList(object, reload) {
  const tags = await getTags(object);
  const onclick = async () => {
    if (!(await editTags(object, tags))) return;
    toast("Saved the tags.");
    reload();
  };
  const edit = button("Edit tags", { icon: "edit", kind: "small", onclick });
  return [pairList(tags, "This object has no tags."), h("div", {}, edit)];
}

function editTags(object, tags) {
  const rows = h("div", { class: "stack slot tag-rows" });
  const add = button("Add tag", { icon: "plus", kind: "small", onclick: () => addRow().focus() });

  function addRow([name, value] = ["", ""]) {
    const input = (label, text) =>
      h("input", { "aria-label": label, placeholder: label, value: text });
    const onclick = () => {
      row.remove();
      add.focus();
    };
    const inputs = [input("Tag name", name), input("Tag value", value)];
    const remove = iconButton("trash", "Remove tag", { onclick });
    const row = h("div", { class: "row nowrap" }, inputs, remove);
    rows.append(row);
    return inputs[0];
  }

  function enteredTags() {
    const pair = (row) => [...row.querySelectorAll("input")].map((input) => input.value);
    return [...rows.children].map(pair).filter(([name, value]) => name || value);
  }

  for (const tag of tags.length > 0 ? tags : [undefined]) addRow(tag);
  return formDialog({
    title: "Edit tags",
    content: [rows, h("div", {}, add)],
    submitLabel: "Save",
    submit: () => putTags(object, enteredTags()),
  });
}
