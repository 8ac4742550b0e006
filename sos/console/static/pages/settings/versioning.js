/** The card that enables and suspends versioning. */

import { fill, h } from "../../lib/dom.js";
import { childText, s3, s3Xml, xml } from "../../lib/s3.js";
import { badge, button, card } from "../../lib/ui.js";
import { attempt } from "../shared/widgets.js";
import { section } from "./section.js";

const EXPLANATIONS = {
  Off: "Overwriting or deleting an object is permanent. Versioning can later only be suspended.",
  Enabled: "Every overwrite and delete keeps the previous version, which you can restore.",
  Suspended: "Existing versions are kept, but new writes create no further versions.",
};

export function versioningCard(bucket, signal) {
  const target = { bucket, query: { versioning: "" }, signal };
  const [state, failure] = [h("div"), h("div", { class: "slot" })];
  const explanation = h("p", { class: "muted" });
  const toggle = button("", { onclick: () => attempt(toggle, failure, change) });
  let status;

  function show(current) {
    status = current;
    fill(state, badge(status, status === "Enabled" ? "ok" : ""));
    fill(explanation, EXPLANATIONS[status]);
    fill(toggle, status === "Enabled" ? "Suspend versioning" : "Enable versioning");
  }

  async function change() {
    const next = status === "Enabled" ? "Suspended" : "Enabled";
    await s3("PUT", { ...target, body: xml("VersioningConfiguration", xml("Status", next)) });
    show(next);
  }

  const body = section(async () => {
    show(childText(await s3Xml("GET", target), "Status") ?? "Off");
    return [explanation, failure, h("div", {}, toggle)];
  });
  return card({ title: "Versioning", actions: state }, body);
}
