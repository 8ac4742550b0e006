/** A bucket's growth, and what holds its space. The route's `range` is "month" or "year". */

import { api, encodeQuery } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { formatBytes, plural } from "../lib/format.js";
import { bucketHref } from "../lib/router.js";
import { bucketHeader, button, card, emptyState, load, progressBar } from "../lib/ui.js";
import { dayLabel } from "./usage/axes.js";
import { Chart } from "./usage/chart.js";
import { partHeader, rangePicker } from "./usage/ranges.js";
import { BYTES, COUNT } from "./usage/scales.js";

const RANGE_DAYS = { month: 31, year: 366 };
const DAYS_MIN = 7;
const NOT_SHOWN = "A bucket's figures need the right to list all of it.";

export async function render(container, { bucket: name, range }, signal) {
  const content = h("div", { class: "stack" });
  fill(container, bucketHeader(name, "usage"), content);
  await load(content, async () => {
    try {
      const usage = await api("GET", `buckets/usage?${encodeQuery({ name })}`, { signal });
      return [growthPart(usage, range, signal), spaceCard(usage)];
    } catch (error) {
      if (error.status === 403) return emptyState("lock", "Usage is not shown", NOT_SHOWN);
      if (error.status !== 404) throw error;
      const back = button("Show buckets", { href: "#/buckets" });
      return emptyState("search", "No such bucket", `There is no bucket named ${name}.`, back);
    }
  });
}

function growthPart(usage, chosen, signal) {
  const [size, objects] = [new Chart("Size", signal), new Chart("Objects", signal)];
  const picker = rangePicker(Object.keys(RANGE_DAYS), show);

  /** @param {string} range */
  function show(range) {
    picker.mark(range);
    const days = Math.min(RANGE_DAYS[range], Math.max(usage.bytes.length, DAYS_MIN));
    size.update(dailySeries(usage, usage.bytes, days, "Size", BYTES));
    objects.update(dailySeries(usage, usage.objects, days, "Objects", COUNT));
  }

  show(Object.hasOwn(RANGE_DAYS, chosen) ? chosen : "month");
  const hint = "SOS records a bucket's size once a day. No earlier day is recorded yet.";
  return [
    partHeader("Growth", picker.element),
    h("div", { class: "grid charts" }, size.element, objects.element),
    !usage.has_records && h("p", { class: "hint" }, hint),
  ];
}

/** Returns the last `days` of a column, whose last value is today's. */
function dailySeries({ start_ms: startMs, step_s: stepS }, column, days, label, scale) {
  const skipped = column.length - days;
  const values = Array.from({ length: days }, (_, index) => column[skipped + index] ?? null);
  const startS = startMs / 1000 + skipped * stepS;
  const first = values.findIndex((value) => value !== null);
  const change = values[days - 1] - values[first];
  const amount = `${change > 0 ? "+" : "−"}${scale.format(Math.abs(change))}`;
  const trend = `, ${change ? amount : "unchanged"} since ${dayLabel(startS + first * stepS)}`;
  const summary = `${scale.format(values[days - 1])} now${first < days - 1 ? trend : ""}`;
  return { startS, stepS, scale, summary, lines: [{ label, tone: "accent", values }] };
}

/** History may share bytes with versions and forks, so the card shows no total. */
function spaceCard({ name, space }) {
  const link = (label, page, params) =>
    button(label, { kind: "small", href: bucketHref(name, page, params) });
  const lifecycle = (label) => link(label, "settings", { group: "Storage" });
  const parts = [
    {
      title: "Objects and versions",
      bytes: space.bytes,
      detail: `${plural(space.objects, "object")}, ${plural(space.versions, "old version")}`,
      actions: [
        link("Browse objects", "objects"),
        space.versions > 0 && lifecycle("Expire versions"),
      ],
    },
    {
      title: "History",
      bytes: space.history_bytes_max,
      bound: space.history_bytes_max > 0 && "up to ",
      detail: "Deleted and overwritten objects in snapshots and the history window",
      actions: link("Manage history", "snapshots"),
    },
    {
      title: "Unfinished uploads",
      bytes: space.upload_bytes,
      bound: space.is_counting && "at least ",
      detail: `${plural(space.uploads, "upload")} that no client has completed or aborted`,
      actions: space.uploads > 0 && lifecycle("Expire uploads"),
    },
  ].filter(({ bytes }) => bytes !== null);
  const largest = Math.max(...parts.map(({ bytes }) => bytes));
  const spread = (...ends) => h("div", { class: "row spread" }, ends);
  const row = ({ title, bytes, bound = false, detail, actions }) =>
    h(
      "div",
      { class: "space-part", role: "group", "aria-label": title },
      spread(h("b", {}, title), h("b", {}, bound, formatBytes(bytes))),
      progressBar(`${title}, compared with the largest part`, bytes, largest),
      spread(h("p", { class: "hint" }, detail), h("div", { class: "row" }, actions)),
    );
  const description = "Sizes before replication or erasure coding";
  return card({ title: "What holds the space", description }, parts.map(row));
}
