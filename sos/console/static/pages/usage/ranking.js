/** The cards with the largest and the fastest-growing buckets. */

import { h, keepingFocus } from "../../lib/dom.js";
import { formatBytes, formatTime, plural } from "../../lib/format.js";
import { bucketHref } from "../../lib/router.js";
import { card, progressBar } from "../../lib/ui.js";
import { refill } from "../cluster/poll.js";

const NO_DATA = "No bucket that you may list holds data.";
const NO_GROWTH = "No bucket that you may list has grown.";
const NO_RECORDS = "No records to compare with yet.";

export function rankingCards() {
  const [largest, growing, since] = [h("div"), h("div"), h("span")];
  const element = h(
    "div",
    { class: "grid charts" },
    card({ title: "Largest buckets", description: "Objects with their versions" }, largest),
    card({ title: "Fastest-growing buckets", description: since }, growing),
  );

  /** @param {any} ranking The answer of `GET buckets/ranking`. */
  function update(ranking) {
    const sizeRow = ({ name, bytes, objects }) => ({
      name,
      bytes,
      figure: formatBytes(bytes),
      detail: plural(objects, "object"),
    });
    const growthRow = ({ name, bytes, growth_bytes: growth, growth_since_ms: sinceMs }) => ({
      name,
      bytes: growth,
      figure: `+${formatBytes(growth)}`,
      detail:
        sinceMs !== ranking.since_ms
          ? `since ${formatTime(sinceMs / 1000)}`
          : `now ${formatBytes(bytes)}`,
    });
    const lacksRecords = ranking.largest.some((row) => row.growth_bytes === null);
    const noGrowth = lacksRecords ? NO_RECORDS : NO_GROWTH;
    refill(since, `Since ${formatTime(ranking.since_ms / 1000)}`);
    keepingFocus(element, () => {
      refill(largest, list(ranking.largest.map(sizeRow), NO_DATA));
      refill(growing, list(ranking.growing.map(growthRow), noGrowth));
    });
  }

  return { element, update };
}

/**
 * @param {{name: string, bytes: number, figure: string, detail: string}[]} rows The largest first.
 * @param {string} emptyText
 */
function list(rows, emptyText) {
  if (rows.length === 0) return h("p", { class: "muted" }, emptyText);
  const item = ({ name, bytes, figure, detail }) =>
    h(
      "li",
      {},
      h("a", { href: bucketHref(name, "usage"), title: name }, name),
      h("span", { class: "hint" }, detail),
      h("b", {}, figure),
      progressBar(`${name}, compared with ${rows[0].name}`, bytes, rows[0].bytes),
    );
  return h("ol", { class: "ranking" }, rows.map(item));
}
