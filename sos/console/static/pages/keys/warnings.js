/** Warns about limits that are valid, but are probably mistakes. */

import { api } from "../../lib/api.js";
import { h, throttled } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import { notice } from "../../lib/ui.js";
import { refill } from "../cluster/poll.js";

const TYPING_MS = 500;

/** Returns an element that follows the text areas `buckets` and `prefixes`. */
export function limitWarnings(buckets, prefixes) {
  const element = h("div", { class: "slot", role: "status" });
  const listing = api("GET", "buckets").catch(() => null);

  async function update() {
    const listed = await listing;
    const existing = listed?.may_list !== false && listed?.buckets.map((bucket) => bucket.name);
    const isMissing = (name) => name && existing && !existing.includes(name);
    const missing = buckets.value.split(/[\s,]+/).filter(isMissing);
    const warnings = [
      ...missing.map((name) => `The bucket ${visible(name)} does not exist yet.`),
      ...prefixes.value.split("\n").map(prefixWarning).filter(Boolean),
    ];
    const paragraphs = warnings.map((text) => h("p", {}, text));
    refill(element, warnings.length > 0 && notice("warning", paragraphs));
  }

  for (const area of [buckets, prefixes]) area.addEventListener("input", throttled(update, TYPING_MS));
  update();
  return element;
}

function prefixWarning(prefix) {
  if (prefix.includes("*")) {
    return `The * in ${visible(prefix)} is not a wildcard. A prefix covers all that starts with it.`;
  }
  return prefix.startsWith("/") && `${visible(prefix)} starts with a slash, unlike most object keys.`;
}
