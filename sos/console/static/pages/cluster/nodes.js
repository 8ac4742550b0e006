/** One card for each node: its role, its disk, and its progress in catching up. */

import { session } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { badge, facts } from "../../lib/ui.js";
import { meter, timeLeft } from "../shared/widgets.js";
import { demoButton } from "./demo.js";
import { refill } from "./poll.js";

export function nodeCards() {
  const element = h("div", { class: "grid nodes" });
  let cards = new Map();

  function update({ status }) {
    const waiting = (status.waiting_nodes ?? []).map((node) => ({ ...node, is_waiting: true }));
    // A rebuilt node is listed twice for a while. The reachable incarnation comes last and wins.
    const listed = [...status.members, ...waiting].sort((a, b) => a.reachable - b.reachable);
    const members = new Map(listed.map((member) => [member.name, member]));
    const names = [...members.keys()].sort();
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
  const control = session.is_demo && session.is_root ? demoButton(name) : null;
  const header = h("header", { class: "card-header" }, heading, control?.element);
  const element = h("section", { class: "card node", "aria-label": `Node ${name}` }, header, body);

  function update(member, status) {
    const [role, tone] = roleOf(member, status);
    const light = !member.reachable ? "danger" : member.in_sync ? "ok" : "warning";
    element.dataset.role = role;
    refill(heading, h("h2", { class: `light ${light}` }, name), badge(role, tone));
    refill(body, details(member, status));
    control?.update(member, status.members);
  }

  return { element, update };
}

function roleOf(member, status) {
  if (!member.reachable) return ["Down", "danger"];
  if (member.is_waiting) return ["Waiting to be added", "warning"];
  if (member.node === status.leader) return ["Leader", "accent"];
  if (member.leaving) return ["Leaving", "warning"];
  return [member.voter ? "Follower" : "Learner", ""];
}

function details(member, status) {
  const { resync, catalog_copy: snapshot } = member;
  const pairs = [
    ["Data", dataState(member)],
    ["Address", member.address],
    ["Version", member.version ?? "Unknown"],
  ];
  return [
    facts(pairs),
    diskMeter(member, status.used_bytes),
    snapshot && transfer("Catalog snapshot", snapshot, ""),
    resync && transfer("Resync", resync, timeLeft(member.eta_s)),
  ];
}

function dataState(member) {
  if (member.in_sync) return "In sync";
  if (member.blobs_owed) return `${plural(member.blobs_owed, "replica")} missing`;
  return member.reachable ? "Being checked" : "Unknown";
}

/** Every member stores all data. Space that other programs use is not counted. */
function diskMeter({ free_bytes: free, disk_full: isFull, disk_low: isLow }, usedBytes) {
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
