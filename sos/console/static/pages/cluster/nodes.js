/** One card for each node: its role, its replicas, its disks, and its progress in catching up. */

import { ADMIN, administers } from "../../lib/administration.js";
import { session } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes, plural, visible } from "../../lib/format.js";
import { sortedByName } from "../../lib/sorting.js";
import { badge, facts } from "../../lib/ui.js";
import { meter, timeLeft, withCode } from "../shared/widgets.js";
import { demoButton } from "./demo.js";
import { NOT_CHECKED } from "./drives.js";
import { isSingleNode } from "./layout.js";
import { refill } from "./poll.js";

const FREE_SHARE_MIN = 0.1; // As in `sos doctor`.

export function nodeCards() {
  const element = h("div", { class: "grid nodes" });
  let cards = new Map();

  function update({ status }) {
    element.hidden = status.drives.length > 0;
    const waiting = (status.waiting_nodes ?? []).map((node) => ({ ...node, is_waiting: true }));
    // A rebuilt node is listed twice for a while. The reachable incarnation comes last and wins.
    const listed = [...status.members, ...waiting].sort((a, b) => a.reachable - b.reachable);
    const members = new Map(listed.map((member) => [member.name, member]));
    const names = sortedByName(members.keys());
    if (names.join() !== [...cards.keys()].join()) {
      cards = new Map(names.map((name) => [name, nodeCard(name)]));
      fill(element, [...cards.values()].map((card) => card.element));
    }
    for (const [name, card] of cards) card.update(members.get(name), status);
  }

  return { element, update };
}

function nodeCard(name) {
  const heading = h("div", { class: "row" });
  const body = h("div", { class: "card-body stack" });
  const control = session.is_demo && administers(ADMIN.cluster) ? demoButton(name) : null;
  const header = h("header", { class: "card-header" }, heading, control?.element);
  const element = h("section", { class: "card node", "aria-label": `Node ${name}` }, header, body);

  function update(member, status) {
    const [role, tone] = roleOf(member, status);
    const light = !member.reachable ? "danger" : member.in_sync ? "ok" : "warning";
    element.dataset.role = role;
    refill(heading, h("h2", { class: `light ${light}` }, name), role && badge(role, tone));
    refill(body, details(member, status));
    control?.update(member, status.members);
  }

  return { element, update };
}

function roleOf(member, status) {
  if (!member.reachable) return ["Down", "danger"];
  if (isSingleNode(status)) return ["", ""];
  if (member.is_waiting) return ["Waiting to be added", "warning"];
  if (member.node === status.leader) return ["Leader", "accent"];
  if (member.leaving) return ["Leaving", "warning"];
  if (member.role === "storage") return ["Storage", ""];
  return [member.voter ? "Follower" : "Learner", ""];
}

function details(member, status) {
  const { resync, catalog_copy: snapshot, storage } = member;
  const amongPeers = [
    ["Data", dataState(member)],
    ["Replicas", Number.isFinite(member.replica_bytes) && formatBytes(member.replica_bytes)],
    ["Balance", status.replication?.replicas !== "all" && balance(member.balance)],
    ["Zone", member.zone],
    ["Peer address", member.address],
  ];
  const alone = [["Data", !member.in_sync && dataState(member)]];
  const pairs = isSingleNode(status) ? alone : amongPeers;
  return [
    facts([...pairs, ["Version", member.version ?? "Unknown"]]),
    storage ? storage.disks.map((disk) => blobDisk(disk, member)) : diskMeter(member, status),
    storage && h("p", { class: "hint" }, overhead(storage)),
    snapshot && transfer("Catalog snapshot", snapshot, ""),
    resync && transfer("Resync", resync, timeLeft(member.eta_s)),
  ];
}

function dataState(member) {
  if (member.in_sync) return "In sync";
  if (member.disk_stalled) return "Disk is stalled";
  if (member.out) return "Restored on other nodes";
  if (member.blobs_owed) return `${plural(member.blobs_owed, "replica")} missing`;
  return member.reachable ? "Being checked" : "Unknown";
}

function balance(ratio) {
  if (!Number.isFinite(ratio)) return null;
  const percent = Math.round((ratio - 1) * 100);
  if (percent === 0) return "At its share";
  return `${Math.abs(percent)}% ${percent > 0 ? "above" : "below"} its share`;
}

function overhead(storage) {
  const { catalog_bytes: catalog, journal_bytes: journal, preallocated_bytes: reserves } = storage;
  const sizes = [catalog, journal, reserves].map(formatBytes);
  return `Catalog ${sizes[0]}, journal ${sizes[1]}, reserves ${sizes[2]}`;
}

/** The bar shows the whole file system, including the files of other programs. */
function blobDisk(disk, member) {
  const name = member.storage.disks.length > 1 ? visible(disk.path) : "Disk";
  const label = `Use of ${visible(disk.path)}`;
  if (disk.state === "failed" || disk.state === "missing") {
    const bar = meter({ label, text: name, aside: badge(disk.state, "danger"), share: 0 });
    return h("div", {}, bar, disk.error && h("p", { class: "hint" }, withCode(disk.error)));
  }
  if (disk.state === "drained" || disk.state === "removed") {
    return meter({ label, text: name, aside: badge(disk.state), share: 0 });
  }
  const shortage = shortageOf(disk, member);
  const state = [disk.state !== "active" && disk.state, shortage].filter(Boolean).join(", ");
  const bar = meter({
    label,
    text: state ? `${name}: ${state}` : name,
    aside: `${formatBytes(disk.free_bytes)} free`,
    share: disk.used_bytes / (disk.total_bytes || 1),
    tone: shortage && (shortage === "full" ? "danger" : "warning"),
  });
  return disk.is_unchecked ? h("div", {}, bar, h("p", { class: "hint" }, NOT_CHECKED)) : bar;
}

function shortageOf(disk, member) {
  if (disk.state === "active" && member.disk_full) return "full";
  if (disk.state === "active" && member.disk_low) return "low";
  return disk.free_bytes < FREE_SHARE_MIN * disk.total_bytes ? "nearly full" : "";
}

/** For a node that reports no disks, such as one that is down. */
function diskMeter({ free_bytes: free, disk_full: isFull, disk_low: isLow }, status) {
  const usedBytes = status.used_bytes;
  if (!Number.isFinite(free)) return meter({ label: "Disk use", text: "Disk: unknown", share: 0 });
  return meter({
    label: "Disk use",
    text: `Disk: ${isFull ? "full" : isLow ? "low" : `${formatBytes(usedBytes ?? 0)} of data`}`,
    aside: `${formatBytes(free)} free`,
    share: usedBytes / (usedBytes + free) || 0,
    tone: isFull ? "danger" : isLow ? "warning" : "",
  });
}

function transfer(label, { bytes_done: done, bytes_total: total, bytes_s: rate }, left) {
  const text = `${label}: ${formatBytes(done)} of ${formatBytes(total)}`;
  const aside = left || `${formatBytes(rate)}/s`;
  return meter({ label, text, aside, share: done / (total || 1), tone: "info" });
}
