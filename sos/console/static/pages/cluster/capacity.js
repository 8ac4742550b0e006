/** The card with the number of replicas, the capacity, and the progress of repair. */

import { h } from "../../lib/dom.js";
import { formatBytes, formatCount, plural } from "../../lib/format.js";
import { card, notice } from "../../lib/ui.js";
import { meter, stat, timeLeft } from "../shared/widgets.js";
import { isSingleNode } from "./layout.js";
import { refill } from "./poll.js";

const PHASES = {
  repair: "Repair",
  trim: "Dropping surplus replicas",
  rebalance: "Rebalancing",
  encode: "Encoding",
  convert: "Converting",
};

export function capacityCard() {
  const [figures, activity] = [h("div", { class: "stats" }), h("div", { class: "slot stack" })];
  const element = card({ title: "Capacity and replication" }, figures, activity);

  function update({ status }) {
    const { replication } = status;
    // The card of a single node shows its space, and the verdict says that it has no redundancy.
    element.hidden = !replication || (isSingleNode(status) && !hasWork(replication));
    if (element.hidden) return;
    const unit = status.drives.length > 0 ? "drive" : "node";
    refill(
      figures,
      stat("Replicas", replicas(replication, unit), `A write waits for ${replication.write_quorum}`),
      erasure(replication),
      stat("Raw capacity", bytes(status.raw_bytes), `${bytes(status.raw_used_bytes)} in use`),
      stat("Usable", bytes(status.usable_bytes), "Room for more objects"),
      underReplicated(replication),
      tolerance(status.tolerance, unit),
    );
    refill(
      activity,
      replication.progress && progress(replication.progress),
      status.survives_disk_loss === false && diskLossNotice(unit),
      status.members.some(isOnUnknownDisks) &&
        notice("warning", "The disks behind some drives are unknown. One failure may take several."),
    );
  }

  return { element, update };
}

function hasWork(replication) {
  return Boolean(replication.progress) || replication.under_replicated_blobs > 0;
}

function isOnUnknownDisks({ storage }) {
  return storage?.is_drive && storage.disks[0].has_unknown_disks;
}

function diskLossNotice(unit) {
  const cause = "A node holds one replica or fragment of a blob, however many disks it has.";
  const title = h("b", {}, "The loss of one disk can lose data. ");
  return notice("warning", title, unit === "node" && cause);
}

function replicas(replication, unit) {
  return replication.replicas === "all" ? `All ${unit}s` : formatCount(replication.replicas);
}

function erasure({ erasure: scheme, encoded_blobs: blobs, ...rest }) {
  if (scheme === "off" && !blobs) return null;
  const stored = `${bytes(rest.encoded_bytes)} in ${bytes(rest.fragment_bytes)} of fragments`;
  const facts = [
    blobs === null ? "Not counted yet" : blobs > 0 ? stored : "Nothing is encoded yet",
    rest.blobs_to_encode > 0 && `${plural(rest.blobs_to_encode, "blob")} to encode`,
    rest.blobs_to_convert > 0 && `${plural(rest.blobs_to_convert, "blob")} to convert`,
    rest.encodes_on_arrival && "encodes on arrival",
  ];
  return stat("Erasure coding", scheme === "off" ? "Off" : scheme, facts.filter(Boolean).join(", "));
}

function bytes(count) {
  return Number.isFinite(count) ? formatBytes(count) : "–";
}

function underReplicated(replication) {
  const { under_replicated_blobs: blobs, surplus_blobs: surplus } = replication;
  if (blobs === null) {
    return stat("Under-replicated", "–", replication.is_indexing ? "Indexing" : "Not counted yet");
  }
  const shortOfZones = replication.blobs_short_of_zones;
  const detail =
    (shortOfZones > 0 && `${formatCount(shortOfZones)} in too few zones`) ||
    (surplus > 0 && `${formatCount(surplus)} with surplus replicas`);
  return stat("Under-replicated", blobs > 0 ? plural(blobs, "blob") : "None", detail);
}

function tolerance({ blobs, catalog, zones }, unit) {
  if (blobs === null || catalog === null) return stat("Redundancy", "–", "Not known yet");
  const failures = Math.min(blobs, catalog);
  if (failures > 0) {
    const inZones = zones > 0 ? `, or ${plural(zones, "whole zone")}` : "";
    const detail = `can fail${inZones}${zones === 0 ? ", but not a whole zone" : ""}`;
    return stat("Redundancy", plural(failures, unit), detail);
  }
  const effect = blobs > 0 ? "stop the cluster" : "make data unavailable";
  return stat("Redundancy", "None", `One ${unit}'s failure can ${effect}`);
}

function progress({ phase, blobs_done: done, blobs_total: total, ...rest }) {
  const label = PHASES[phase] ?? phase;
  const text = `${label}: ${formatCount(done)} of ${plural(total, "blob")}`;
  const aside = [`${formatBytes(rest.bytes_s)}/s`, timeLeft(rest.eta_s)].filter(Boolean).join(", ");
  return [
    meter({ label, text, aside, share: done / (total || 1), tone: "info" }),
    rest.last_error && notice("warning", rest.last_error),
  ];
}
