/** The charts of request rate and latency. */

import { session } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { card } from "../../lib/ui.js";
import { lineChart } from "./chart.js";
import { memberLabel } from "./drives.js";

const NUMBER = new Intl.NumberFormat(undefined, { maximumSignificantDigits: 3 });
const CHARTS = [
  {
    title: "Requests",
    format: (rate) => `${NUMBER.format(rate)}/s`,
    series: [
      { field: "requests_per_s", label: "All", tone: "accent", isFilled: true },
      { field: "errors_per_s", label: "Errors", tone: "danger" },
    ],
  },
  {
    title: "Latency",
    format: (ms) => (ms < 1000 ? `${NUMBER.format(ms)} ms` : `${NUMBER.format(ms / 1000)} s`),
    series: [
      { field: "p50_ms", label: "Median", tone: "accent", isFilled: true },
      { field: "p99_ms", label: "p99", tone: "info" },
    ],
  },
];

export function trafficCharts(signal) {
  const panels = CHARTS.map((chart) => chartCard(chart, signal));
  return {
    element: h("div", { class: "grid wide-columns" }, panels.map((panel) => panel.element)),
    update: (overview) => panels.forEach((panel) => panel.update(overview)),
  };
}

function chartCard(chart, signal) {
  const [legend, frame] = [h("div", { class: "row legend" }), h("div", { class: "chart" })];
  let points = [];

  function draw() {
    const entry = ({ field, label, tone }) => {
      const value = points.at(-1)?.[field];
      const text = Number.isFinite(value) ? chart.format(value) : "–";
      return h("span", { class: `light ${tone}` }, label, h("b", {}, text));
    };
    fill(legend, chart.series.map(entry));
    if (frame.clientWidth) fill(frame, lineChart(chart, points, frame.getBoundingClientRect()));
  }

  window.addEventListener("resize", draw, { signal });
  const element = card({ title: chart.title, actions: legend }, frame);
  return {
    element,
    update({ traffic, status }) {
      const title = `${chart.title} on ${memberLabel(status, session.node)}`;
      element.setAttribute("aria-label", title);
      fill(element.querySelector("h2"), title);
      points = traffic;
      draw();
    },
  };
}
