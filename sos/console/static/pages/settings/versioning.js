/** The card that enables and suspends versioning. */

import { fill, h, keepingFocus } from "../../lib/dom.js";
import { disable } from "../../lib/permissions.js";
import { childText, s3, s3Xml, xml } from "../../lib/s3.js";
import { badge, button, card } from "../../lib/ui.js";
import { attempt } from "../shared/widgets.js";
import { section } from "./section.js";

const EXPLANATIONS = {
  Off:
    "Overwriting or deleting an object is permanent, unless a snapshot or the history holds it. " +
    "Versioning can later only be suspended.",
  Enabled: "Every overwrite and delete keeps the previous version, which you can restore.",
  Suspended: "Existing versions are kept, but new writes create no further versions.",
};
const LOCKED = "A bucket with object lock cannot suspend versioning.";

export function setVersioning(bucket, status) {
  const body = xml("VersioningConfiguration", xml("Status", status));
  return s3("PUT", { bucket, query: { versioning: "" }, body });
}

/**
 * Returns {element, refresh}. `row` is the bucket's row when the page opens.
 * @param {import("../bucket-settings.js").SettingsPage} page
 */
export function versioningCard({ name, may, describe, signal }, row) {
  const target = { bucket: name, query: { versioning: "" }, signal };
  const [state, action, failure] = [h("div"), h("div"), h("div", { class: "slot" })];
  const explanation = h("p", { class: "muted" });
  const read = async () => childText(await s3Xml("GET", target), "Status") ?? "Off";

  function show(status) {
    const isEnabled = status === "Enabled";
    const next = isEnabled ? "Suspended" : "Enabled";
    const change = () => setVersioning(name, next).then(() => show(next));
    const toggle = button(isEnabled ? "Suspend versioning" : "Enable versioning", {
      onclick: () => attempt(toggle, failure, change),
    });
    disable(toggle, row.has_object_lock ? LOCKED : may.reason("PutBucketVersioning"));
    fill(state, badge(status, isEnabled ? "ok" : ""));
    fill(explanation, EXPLANATIONS[status], row.has_object_lock && ` ${LOCKED}`);
    keepingFocus(action, () => fill(action, toggle));
  }

  async function refresh() {
    row = await describe();
    if (action.isConnected) show(await read());
  }

  const body = section(async () => {
    show(await read());
    return [explanation, failure, action];
  });
  return { element: card({ title: "Versioning", actions: state }, body), refresh };
}
