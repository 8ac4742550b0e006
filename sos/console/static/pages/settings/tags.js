/** A bucket's tags. */

import { xml } from "../../lib/s3.js";
import { field } from "../../lib/ui.js";
import { textInput } from "../shared/widgets.js";
import { columns } from "./fields.js";
import { leaf, textAt, XML_FORMAT } from "./formats.js";

const CHARACTERS = "Letters, digits, spaces and + - = . _ : / @";

/** @type {import("./rules.js").RulesKind} */
export const TAGS = {
  title: "Tags",
  noun: "tag set",
  description: "Labels of the bucket. Objects do not inherit them.",
  subresource: "tagging",
  absentCode: "NoSuchTagSet",
  operations: { get: "GetBucketTagging", put: "PutBucketTagging", remove: "DeleteBucketTagging" },
  ...XML_FORMAT,
  parents: ["Tagging", "TagSet"],
  item: "tag",
  none: "This bucket has no tags.",
  blank: xml("Tag"),
  describe: (tag) => ({ name: textAt(tag, "Key"), lines: [textAt(tag, "Value") || "(empty)"] }),
  form(tag) {
    const name = textInput({ required: true, value: textAt(tag, "Key") });
    const value = textInput({ value: textAt(tag, "Value") });
    return {
      content: columns(field("Name", name, CHARACTERS), field("Value", value)),
      read: () => tagXml([name.value, value.value]),
    };
  },
};

/** @param {string[]} tag */
export function tagXml([name, value]) {
  return xml("Tag", leaf("Key", name), leaf("Value", value));
}
