/** Warns about limits that are valid, but are probably mistakes. */

import { h, throttled } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import { notice } from "../../lib/ui.js";
import { refill } from "../cluster/poll.js";

const TYPING_MS = 500;

/** Returns an element that follows the input in `fields`. The functions return current values. */
export function limitWarnings(fields, missingBuckets, prefixes) {
  const element = h("div", { class: "slot", role: "status" });

  function update() {
    const warnings = [
      ...missingBuckets().map((name) => `The bucket ${visible(name)} does not exist yet.`),
      ...prefixes().map(prefixWarning).filter(Boolean),
    ];
    const paragraphs = warnings.map((text) => h("p", {}, text));
    refill(element, warnings.length > 0 && notice("warning", paragraphs));
  }

  fields.addEventListener("input", throttled(update, TYPING_MS));
  update();
  return element;
}

function prefixWarning(prefix) {
  if (prefix.includes("*")) {
    return `The * in ${visible(prefix)} is not a wildcard. A prefix covers all that starts with it.`;
  }
  const text = visible(prefix);
  if (prefix.startsWith("/")) return `${text} starts with a slash, unlike most object keys.`;
  return !prefix.endsWith("/") && `${text} also covers ${text}2/ and the like. Only ${text}/ is one folder.`;
}
