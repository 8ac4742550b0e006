/** The main figures of the cluster page. */

import { h } from "../../lib/dom.js";
import { formatBytes, formatCount, formatTime, plural } from "../../lib/format.js";
import { stat } from "../shared/widgets.js";
import { forecastText } from "../usage/store-charts.js";
import { hasSeveralNodes, isSingleNode } from "./layout.js";
import { refill } from "./poll.js";
import { problemsIn } from "./verdict.js";

const HEALTH = {
  healthy: ["Healthy", "ok"],
  degraded: ["Degraded", "warning"],
  unavailable: ["Unavailable", "danger"],
};

export function summaryPanel() {
  const health = h("div", { class: "contents" });
  const figures = h("div", { class: "contents" });
  const showHealth = ([word, tone], detail) =>
    refill(health, stat("Health", h("span", { class: `light ${tone}` }, word), detail));

  function update({ status, findings }) {
    const hasNodes = hasSeveralNodes(status);
    const detail = status.drives.length > 0 ? drivesOk(status) : nodesUp(status);
    showHealth(healthOf(status, findings), detail);
    const format = (value, formatter) => (Number.isFinite(value) ? formatter(value) : "–");
    refill(
      figures,
      hasNodes &&
        stat("Leader", status.leader?.split("@")[0] ?? "None", "The node that orders writes"),
      stat("Objects", format(status.objects, formatCount), `in ${buckets(status)}`),
      stat("Data stored", format(status.used_bytes, formatBytes), room(status)),
      status.history?.retained_bytes > 0 && historyStat(status.history),
      backupStat(status),
      hasNodes && nodeTlsStat(status),
    );
    tiles.dataset.count = tiles.querySelectorAll(".stat").length;
  }

  const tiles = h("div", { class: "stats tiles" }, health, figures);
  const showUnknown = () => showHealth(["Unknown", ""], "No answer");
  return { element: tiles, update, showUnknown };
}

/** The status covers less than the findings do, so it alone cannot show that all is well. */
function healthOf(status, findings) {
  const { problems, isChecking } = problemsIn(findings);
  if (status.health !== "healthy" || problems.length === 0) return HEALTH[status.health];
  return isChecking ? ["Checking", "info"] : ["Needs attention", "warning"];
}

function room({ usable_bytes: bytes, forecast }) {
  if (!Number.isFinite(bytes)) return null;
  return [`Room for ${formatBytes(bytes)} more`, forecast && [", ", forecastText(forecast)]];
}

function nodesUp(status) {
  if (isSingleNode(status)) return "A single node";
  const { members } = status;
  return `${members.filter((one) => one.reachable).length} of ${plural(members.length, "node")} up`;
}

function drivesOk({ drives }) {
  const working = drives.filter((one) => one.state === "ok");
  return `${working.length} of ${plural(drives.length, "drive")} OK`;
}

function historyStat({ retained_bytes: bytes, snapshots, is_partial: isPartial }) {
  const bound = isPartial ? "At least " : "";
  return stat("History", bound + formatBytes(bytes), bound + plural(snapshots, "snapshot"));
}

const AGE_UNITS = [[86400, "day"], [3600, "hour"], [60, "minute"]];

function backupStat({ last_backup: last, backups_running: running }) {
  const activity = running > 0 && `${plural(running, "backup")} running`;
  if (!last) return stat("Last backup", last === null ? "Never" : "–", activity);
  const [unitS, unit] = AGE_UNITS.find(([seconds]) => last.age_s >= seconds) ?? [];
  const age = unit ? `${plural(Math.floor(last.age_s / unitS), unit)} ago` : "Just now";
  const detail = `${formatBytes(last.size_bytes)}, ${formatTime(last.finished_ms / 1000)}`;
  return stat("Last backup", last.is_dated_in_future ? "Unknown" : age, activity || detail);
}

const TLS_STATES = { required: "Encrypted", optional: "TLS optional", off: "Not encrypted" };

function nodeTlsStat({ node_tls: tls }) {
  if (!tls) return stat("Traffic between nodes", "–");
  const names = tls.waiting_for.join(", ");
  let detail = names && `${tls.state === "off" ? "On" : "Waiting for"} ${names}`;
  if (tls.key_rotation) detail = "Rotating the cluster key";
  return stat("Traffic between nodes", TLS_STATES[tls.state], detail);
}

function buckets(status) {
  return plural(status.buckets ?? 0, "bucket");
}
