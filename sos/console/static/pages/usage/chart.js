/** A card with a line chart, whose values a mouse, a finger or the arrow keys select. */

import { fill, h, svg } from "../../lib/dom.js";
import { card } from "../../lib/ui.js";
import { refill } from "../cluster/poll.js";
import { stepLabel } from "./axes.js";
import { plot } from "./plot.js";
import { COUNT } from "./scales.js";

const INCOMPLETE = " (incomplete)";
const SNAP_PX = 3;
const READOUT_OFFSET_PX = 10;

export class Chart {
  /** @type {import("./plot.js").Series} */
  series = { startS: 0, stepS: 1, scale: COUNT, lines: [] };
  /** @type {ReturnType<typeof plot> | null} */
  drawing = null;
  /** @type {number | null} The start of the selected step. Its index changes as time passes. */
  selectedS = null;

  summary = h("span");
  legend = h("div", { class: "row legend" });
  cursor = svg("g");
  readout = h("div", { class: "readout", hidden: true });

  /**
   * @param {string} title
   * @param {AbortSignal} signal
   */
  constructor(title, signal) {
    // A screen reader announces a slider's value after each arrow key.
    this.frame = h("div", {
      class: "chart",
      role: "slider",
      tabindex: 0,
      "aria-label": `${title} over time`,
      "aria-valuemin": 0,
      onpointerdown: (event) => this.point(event),
      onpointermove: (event) => this.point(event),
      onpointerleave: (event) => event.pointerType === "mouse" && this.select(null),
      onkeydown: (event) => this.press(event),
      onfocus: () => this.select(this.selected() ?? this.lastIndex()),
      onblur: () => this.select(null),
    });
    this.element = card({ title, description: this.summary, actions: this.legend }, this.frame);
    this.element.classList.add("chart-card");
    const observer = new ResizeObserver(() => this.draw());
    observer.observe(this.frame);
    signal.addEventListener("abort", () => observer.disconnect());
  }

  /** Sets the line below the title. */
  summarize(...content) {
    refill(this.summary, content);
  }

  /** @param {import("./plot.js").Series & {summary?: string}} series */
  update(series) {
    this.series = series;
    const remark = series.isIncomplete?.includes(true) ? INCOMPLETE : "";
    if (series.summary) this.summarize(series.summary + remark);
    refill(this.legend, series.lines.length > 1 && series.lines.map((line) => key(line)));
    this.draw();
  }

  draw() {
    const size = { width: this.frame.clientWidth, height: this.frame.clientHeight };
    if (size.width === 0 || this.series.lines.length === 0) return;
    this.drawing = plot(this.series, size);
    this.drawing.picture.append(this.cursor);
    fill(this.frame, this.drawing.picture, this.readout);
    this.select(this.selected());
  }

  lastIndex() {
    return this.series.lines[0].values.length - 1;
  }

  selected() {
    if (this.selectedS === null) return null;
    const index = Math.floor((this.selectedS - this.series.startS) / this.series.stepS);
    return Math.max(0, Math.min(index, this.lastIndex()));
  }

  /**
   * Selects the step at the pointer. Where steps are narrower than a pointer can aim, the highest
   * step nearby wins, so that a spike can be read.
   * @param {PointerEvent} event
   */
  point(event) {
    if (!this.drawing) return;
    const { x } = this.drawing;
    const { lines } = this.series;
    const pointer = event.clientX - this.frame.getBoundingClientRect().left;
    const distance = (index) => Math.abs(x(index) - pointer);
    const height = (index) => lines.reduce((sum, { values }) => sum + (values[index] ?? -1), 0);
    const steps = [...lines[0].values.keys()].sort((a, b) => distance(a) - distance(b));
    const nearby = steps.filter((index) => distance(index) <= distance(steps[0]) + SNAP_PX);
    const isDense = x(1) - x(0) < SNAP_PX;
    this.select(isDense ? nearby.sort((a, b) => height(b) - height(a))[0] : steps[0]);
  }

  /** @param {KeyboardEvent} event */
  press(event) {
    const last = this.lastIndex();
    const [at, page] = [this.selected() ?? last, Math.ceil(last / 24)];
    const target = {
      ArrowLeft: at - 1,
      ArrowRight: at + 1,
      PageDown: at - page,
      PageUp: at + page,
      Home: 0,
      End: last,
    }[event.key];
    if (event.key === "Escape") this.select(null);
    if (target === undefined || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    this.select(Math.max(0, Math.min(target, last)));
  }

  /** @param {number | null} index */
  select(index) {
    if (!this.drawing) return;
    const { startS, stepS, scale, lines, isIncomplete } = this.series;
    const { x, y, top, bottom } = this.drawing;
    const at = index ?? this.lastIndex();
    const time = stepLabel(startS + at * stepS, stepS);
    const remark = isIncomplete?.[at] ? INCOMPLETE : "";
    const known = lines.filter(({ values }) => values[at] !== null);
    const valueText = ({ values, zeroText = "" }) =>
      (values[at] === 0 && zeroText) || scale.format(values[at]);
    const spoken = known.map((line) => `${line.label} ${valueText(line)}`).join(", ");
    this.frame.ariaValueMax = this.lastIndex();
    this.frame.ariaValueNow = at;
    this.frame.ariaValueText = `${time}: ${spoken || "No records"}${remark}`;

    this.selectedS = index === null ? null : startS + index * stepS;
    this.readout.hidden = index === null;
    if (index === null) {
      fill(this.cursor);
      return;
    }
    const dot = ({ values, tone }) =>
      svg("circle", { class: `dot selected ${tone}`, cx: x(at), cy: y(values[at]), r: 4 });
    const rule = svg("path", { class: "cursor", d: `M${x(at)} ${top}V${bottom}` });
    fill(this.cursor, rule, known.map(dot));
    const rows = known.map((line) => key(line, h("b", {}, valueText(line))));
    const heading = h("div", {}, time + remark);
    fill(this.readout, heading, rows.length > 0 ? rows : h("b", {}, "No records"));
    const before = x(at) - READOUT_OFFSET_PX - this.readout.offsetWidth;
    const spare = this.frame.clientWidth - this.readout.offsetWidth;
    const after = Math.min(x(at) + READOUT_OFFSET_PX, spare);
    this.readout.style.left = `${before >= 0 ? before : after}px`;
  }
}

/** @param {import("./plot.js").Line} line */
function key({ label, tone }, ...value) {
  return h("span", { class: `light ${tone}` }, label, value);
}
