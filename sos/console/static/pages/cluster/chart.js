/** Draws time series as an SVG line chart. */

import { svg } from "../../lib/dom.js";

const MARGIN = { top: 8, right: 2, bottom: 22, left: 54 };
const WINDOWS_S = [30, 60, 120, 300];

/**
 * `points` are objects with `time` in seconds and a value for each `series[i].field`.
 * A null value leaves a gap. `format(value)` labels the axis.
 */
export function lineChart({ title, series, format }, points, { width, height }) {
  const end = points.at(-1)?.time ?? 0;
  const covered = end - (points[0]?.time ?? 0);
  // The window grows with the history, so that the lines fill most of it.
  const windowS = WINDOWS_S.find((seconds) => covered < seconds * 1.5) ?? WINDOWS_S.at(-1);
  const shown = points.filter((point) => end - point.time <= windowS);
  const peak = Math.max(0, ...shown.flatMap((point) => series.map(({ field }) => point[field])));
  const top = roundUp(peak || 1);
  const [left, right, bottom] = [MARGIN.left, width - MARGIN.right, height - MARGIN.bottom];
  const x = (time) => right - ((end - time) / windowS) * (right - left);
  const y = (value) => bottom - (value / top) * (bottom - MARGIN.top);
  const label = (text, x, y, anchor) => svg("text", { x, y, "text-anchor": anchor }, text);

  const gridLine = (value) => [
    svg("path", { class: "axis", d: `M${left} ${y(value)}H${right}` }),
    label(format(value), left - 8, y(value) + 4, "end"),
  ];
  const plot = ({ field, tone, isFilled }) =>
    runs(shown, field).map((run) => {
      const line = `M${run.map((point) => `${x(point.time)} ${y(point[field])}`).join("L")}h0`;
      const area = `${line}V${bottom}H${x(run[0].time)}Z`;
      return [
        isFilled && svg("path", { class: `area ${tone}`, d: area }),
        svg("path", { class: `line ${tone}`, d: line }),
      ];
    });
  const span = windowS < 60 ? `${windowS} s` : `${windowS / 60} min`;
  const description = `${title} in the last ${span}: at most ${format(peak)}`;
  const hint = points.length > 0 ? "No requests" : "Collecting…";
  return svg(
    "svg",
    { width, height, role: "img", "aria-label": description },
    [0, top / 2, top].map(gridLine),
    label(`${span} ago`, left, height - 4, "start"),
    label("now", right, height - 4, "end"),
    peak > 0 ? series.map(plot) : label(hint, (left + right) / 2, y(top * 0.7), "middle"),
  );
}

/** Returns the next round number whose half is round, too. */
function roundUp(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 3, 4, 6, 8, 10].find((step) => step * magnitude >= value) * magnitude;
}

/** Splits `points` into runs of consecutive points that have a value. */
function runs(points, field) {
  const result = [[]];
  for (const point of points) {
    if (Number.isFinite(point[field])) result.at(-1).push(point);
    else result.push([]);
  }
  return result.filter((run) => run.length > 0);
}
