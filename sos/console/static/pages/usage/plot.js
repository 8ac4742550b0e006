/** Draws time series as SVG lines. */

import { svg } from "../../lib/dom.js";
import { axisTime, timeTicks, valueTicks } from "./axes.js";

const MARGIN = { top: 8, right: 6, bottom: 24, left: 68 };
const MARK_PX_MIN = 3; // A shorter line gets a dot, and a shorter gap is widened.
const GAP_LABEL_PX_MIN = 90;
const TICK_LABEL_PX = 52;

/**
 * @typedef {object} Scale What a chart's values mean.
 * @property {(value: number) => string} format
 * @property {(value: number) => string} [formatTick] A shorter form for the axis.
 * @property {number} base See `valueTicks`.
 * @property {number} topMin The axis reaches at least this value.
 */

/**
 * @typedef {object} Line
 * @property {string} label
 * @property {string} tone
 * @property {(number | null)[]} values One for each step. Null means that there is no record.
 * @property {string} [zeroText] What a zero means, if it is no measured value.
 * @property {boolean} [hidesZero] Whether the line is drawn only where it leaves zero.
 */

/**
 * @typedef {object} Series
 * @property {number} startS
 * @property {number} stepS
 * @property {Scale} scale
 * @property {Line[]} lines
 * @property {boolean[]} [isIncomplete] For each step, whether its values lack a node's share.
 */

/**
 * Returns the picture, and the functions that place a step's index and a value in it.
 * The first line is filled, and its missing values are shaded.
 * @param {Series} series At least two steps.
 * @param {{width: number, height: number}} size
 */
export function plot({ startS, stepS, scale, lines, isIncomplete = [] }, { width, height }) {
  const [left, right] = [MARGIN.left, width - MARGIN.right];
  const [top, bottom] = [MARGIN.top, height - MARGIN.bottom];
  const times = lines[0].values.map((_, index) => axisTime(startS + index * stepS, stepS));
  const [firstS, lastS] = [times[0], times[times.length - 1]];
  const peak = Math.max(...lines.flatMap(({ values }) => values.map((value) => value ?? 0)));
  const levels = valueTicks(peak > 0 ? Math.max(peak, scale.topMin) : 2, scale.base);
  const xAt = (timeS) => round(left + ((timeS - firstS) / (lastS - firstS)) * (right - left));
  const x = (index) => xAt(times[index]);
  const y = (value) => round(bottom - (value / levels[2]) * (bottom - top));

  const level = (value) => [
    svg("path", { class: "axis", d: `M${left} ${y(value)}H${right}` }),
    text((scale.formatTick ?? scale.format)(value), left - 8, y(value) + 4, "end"),
  ];
  const tick = ({ timeS, label }) => [
    svg("path", { class: "axis", d: `M${xAt(timeS)} ${bottom}v5` }),
    text(label, Math.min(xAt(timeS), width + 8 - TICK_LABEL_PX / 2), height - 5, "middle"),
  ];

  function gap([first, last]) {
    const [from, to] = [x(Math.max(first - 1, 0)), x(Math.min(last + 1, times.length - 1))];
    const [middle, span] = [(from + to) / 2, Math.max(to - from, MARK_PX_MIN)];
    const box = { x: middle - span / 2, y: top, width: span, height: bottom - top };
    return [
      svg("rect", { class: "gap", ...box }),
      span >= GAP_LABEL_PX_MIN && text("No records", middle, y(levels[2] * 0.72), "middle"),
    ];
  }

  function incomplete([first, last]) {
    const half = Math.max((x(1) - x(0)) / 2, MARK_PX_MIN / 2);
    const [from, to] = [Math.max(x(first) - half, left), Math.min(x(last) + half, right)];
    const box = { x: from, y: top, width: to - from, height: bottom - top };
    return svg("rect", { class: "incomplete", ...box });
  }

  function stroke({ values, tone }, [first, last], isFilled) {
    const run = values.slice(first, last + 1);
    const path = `M${run.map((value, offset) => `${x(first + offset)} ${y(value)}`).join("L")}`;
    const dot = { class: `dot ${tone}`, cx: x(last), cy: y(values[last]), r: 2.5 };
    return [
      isFilled && svg("path", { class: `area ${tone}`, d: `${path}V${bottom}H${x(first)}Z` }),
      last > first && svg("path", { class: `line ${tone}`, d: path }),
      x(last) - x(first) < MARK_PX_MIN && svg("circle", dot),
    ];
  }

  const strokes = lines.map((line, order) =>
    runs(drawnValues(line), (value) => value !== null).map((run) => stroke(line, run, order === 0)),
  );
  const picture = svg(
    "svg",
    { width, height, "aria-hidden": "true" },
    runs(lines[0].values, (value) => value === null).map(gap),
    runs(isIncomplete, Boolean).map(incomplete),
    levels.map(level),
    timeTicks(firstS, lastS, right - left).map(tick),
    strokes,
  );
  return { picture, x, y, top, bottom };
}

/** @param {Line} line */
function drawnValues({ values, hidesZero }) {
  const isRaised = (index) => values[index - 1] || values[index] || values[index + 1];
  return hidesZero ? values.map((value, index) => (isRaised(index) ? value : null)) : values;
}

function text(content, x, y, anchor) {
  return svg("text", { x, y, "text-anchor": anchor }, content);
}

/** @param {number} pixels */
function round(pixels) {
  return Math.round(pixels * 10) / 10;
}

/**
 * Returns the first and the last index of each run of values that match.
 * @template Value
 * @param {Value[]} values
 * @param {(value: Value) => boolean} matches
 */
function runs(values, matches) {
  /** @type {[number, number][]} */
  const found = [];
  for (const [index, value] of values.entries()) {
    if (!matches(value)) continue;
    const open = found.at(-1);
    if (open?.[1] === index - 1) open[1] = index;
    else found.push([index, index]);
  }
  return found;
}
