/** The card with each node's scrub progress, and the button that starts a scrub. */

import { ADMIN, adminDenial } from "../../lib/administration.js";
import { admin } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { formatTime, plural } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { disable } from "../../lib/permissions.js";
import { toast } from "../../lib/toast.js";
import { badge, button, card } from "../../lib/ui.js";
import { attempt, meter, timeLeft } from "../shared/widgets.js";
import { memberLabel } from "./drives.js";
import { refill } from "./poll.js";

const SILENT_S_MAX = 15; // Members report every 2 s.

export function scrubCard() {
  const [rows, failure] = [h("div", { class: "stack" }), h("div", { class: "slot" })];
  const start = button("Start scrub", {
    kind: "small",
    icon: "play",
    onclick: () =>
      attempt(start, failure, async () => {
        await admin(ops.START_SCRUB);
        toast("Every reachable node is now verifying its replicas.");
      }),
  });
  const description = "Verifies the stored data, and repairs it where there is redundancy.";
  const actions = disable(start, adminDenial(ADMIN.cluster));
  const update = ({ scrub, status }) => {
    const shown = scrub.nodes.map((row) => scrubRow(row, memberLabel(status, row.name)));
    refill(rows, shown.length > 0 ? shown : "No node has reported yet.");
  };
  return { element: card({ title: "Scrub", description, actions }, failure, rows), update };
}

function scrubRow(row, label) {
  const [state, aside, share] = progress(row);
  const text = [h("b", {}, label), " ", state];
  const findings = [
    row.repaired > 0 && badge(`${plural(row.repaired, "replica")} repaired`, "ok"),
    row.unrepaired > 0 && badge(`${row.unrepaired} not repaired yet`, "warning"),
    row.last_unreadable > 0 && badge(`${row.last_unreadable} unreadable`, "warning"),
    row.damaged_blobs > 0 && badge(`${plural(row.damaged_blobs, "blob")} damaged`, "danger"),
  ].filter(Boolean);
  return [
    meter({ label: `Scrub of ${label}`, text, aside, share }),
    findings.length > 0 && h("div", { class: "row" }, findings),
  ];
}

/** Returns the state, a detail, and the share of the pass that is done. */
function progress(row) {
  if (!row.running || row.age_s === null || row.age_s > SILENT_S_MAX) return ["No report", "", 0];
  if (row.running === "resting") {
    if (row.last_pass_ms === null) return ["No pass yet", "", 0];
    return ["Finished", formatTime(new Date(row.last_pass_ms)), 1];
  }
  const share = row.bytes_done / row.bytes_total || 0;
  const pace = row.running === "now" ? "Full speed" : "In the background";
  return [`${pace}, ${Math.floor(share * 100)}%`, timeLeft(row.eta_s), share];
}
