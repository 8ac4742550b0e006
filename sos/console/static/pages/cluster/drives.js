/** One card for each drive of a store on several drives: its device, state, space and rebuild. */

import { h } from "../../lib/dom.js";
import { formatBytes, visible } from "../../lib/format.js";
import { badge, facts } from "../../lib/ui.js";
import { meter, withCode } from "../shared/widgets.js";
import { refill } from "./poll.js";

const STATES = {
  ok: ["OK", "ok"],
  starting: ["Starting", "warning"],
  waiting: ["Waiting to join", "warning"],
  rebuilding: ["Rebuilding", "warning"],
  retiring: ["Retiring", "warning"],
  retired: ["Retired", ""],
  absent: ["Absent", "danger"],
  hidden: ["Hidden by a mount", "danger"],
  not_mounted: ["Not mounted", "danger"],
  read_only: ["Read-only", "danger"],
  io_errors: ["I/O errors", "danger"],
  hung: ["Does not respond", "danger"],
  foreign: ["Foreign", "danger"],
  omitted: ["Omitted", "danger"],
  failed: ["Failed", "danger"],
};

export const NOT_CHECKED = "Not checked: a cache hides a failure of this disk while it is idle.";

export function driveCards() {
  const element = h("div", { class: "grid nodes" });

  function update({ status }) {
    element.hidden = status.drives.length === 0;
    refill(element, status.drives.map(driveCard));
  }

  return { element, update };
}

function driveCard(drive) {
  const { total_bytes: total, free_bytes: free, rebuilt_percent: percent } = drive;
  const path = visible(drive.path);
  const [state, tone] = drive.is_catching_up ? ["Catching up", "warning"] : STATES[drive.state];
  const space = total > 0 && { text: formatBytes(total), aside: `${formatBytes(free)} free` };
  const heading = [h("h2", { class: `light ${tone}` }, path), badge(state, tone)];
  const details = [
    facts([["Device", visible(drive.device) || "Unknown"]]),
    space && meter({ label: `Use of ${path}`, ...space, share: 1 - free / total }),
    percent !== null &&
      meter({ label: "Rebuild", text: "Rebuild", share: percent / 100, tone: "info" }),
    drive.is_unchecked && h("p", { class: "hint" }, NOT_CHECKED),
    drive.reason && h("p", { class: "hint" }, withCode(`This drive ${visible(drive.reason)}.`)),
  ];
  return h(
    "section",
    { class: "card node", "aria-label": `Drive ${path}` },
    h("header", { class: "card-header" }, h("div", { class: "row" }, heading)),
    h("div", { class: "card-body stack" }, details),
  );
}

/** Returns the path of the member `name` if it is a drive, and otherwise the name. */
export function memberLabel(status, name) {
  return visible(status.drives?.find((drive) => drive.name === name)?.path ?? name);
}
