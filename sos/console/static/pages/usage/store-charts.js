/** The charts of the whole store: free space, traffic, requests and latency. */

import { h } from "../../lib/dom.js";
import { formatBytes, plural } from "../../lib/format.js";
import { Chart } from "./chart.js";
import { BYTE_RATE, BYTES, MILLISECONDS, rateScale } from "./scales.js";

/** @param {AbortSignal} signal */
export function storeCharts(signal) {
  const charts = ["Free space", "Traffic", "Requests", "Latency"].map(
    (title) => new Chart(title, signal),
  );
  const [space, traffic, requests, latency] = charts;

  /** @param {any} usage The answer of `GET usage`. */
  function update(usage) {
    const steps = { startS: usage.start_s, stepS: usage.step_s };
    space.update({ ...steps, ...spaceSeries(usage) });
    // Each node records the whole store's free space, but only its own requests.
    const summed = { ...steps, isIncomplete: usage.is_incomplete };
    traffic.update({ ...summed, ...trafficSeries(usage) });
    requests.update({ ...summed, ...requestSeries(usage) });
    latency.update({ ...summed, ...latencySeries(usage) });
  }

  /** @param {any} status */
  function showStatus({ usable_bytes: free, forecast }) {
    const now = Number.isFinite(free) ? `${formatBytes(free)} now` : "Not known now";
    space.summarize(now, forecast && [", ", forecastText(forecast)]);
  }

  const element = h("div", { class: "grid charts" }, charts.map((chart) => chart.element));
  return { element, update, showStatus };
}

/** @param {{summary: string, is_soon: boolean}} forecast The status's field of that name. */
export function forecastText({ summary, is_soon: isSoon }) {
  return h("b", { class: isSoon ? "forecast warning" : "forecast" }, summary);
}

function spaceSeries(usage) {
  return { scale: BYTES, lines: [{ label: "Free", tone: "accent", values: usage.usable_bytes }] };
}

function trafficSeries({ totals, ...usage }) {
  const [received, sent] = [totals.received_bytes, totals.sent_bytes].map(formatBytes);
  return {
    scale: BYTE_RATE,
    lines: [
      { label: "Received", tone: "accent", values: usage.received_bytes_per_s },
      { label: "Sent", tone: "second", values: usage.sent_bytes_per_s },
    ],
    summary: `${received} received, ${sent} sent`,
  };
}

function requestSeries({ totals, ...usage }) {
  const { unitS, scale } = rateScale(Math.max(...usage.requests_per_s));
  const inUnit = (rates) => rates.map((rate) => rate && rate * unitS);
  const errors = totals.errors > 0 ? plural(totals.errors, "server error") : "no server errors";
  return {
    scale,
    lines: [
      { label: "All", tone: "accent", values: inUnit(usage.requests_per_s) },
      { label: "Errors", tone: "danger", values: inUnit(usage.errors_per_s), hidesZero: true },
    ],
    summary: `${plural(totals.requests, "request")}, ${errors}`,
  };
}

/** A step without requests has no latency. It is drawn as zero, so that only downtime is a gap. */
function latencySeries({ totals, ...usage }) {
  const idle = usage.requests_per_s.map((rate) => (rate === null ? null : 0));
  const line = (label, tone, measured) => {
    const values = measured.map((ms, index) => ms ?? idle[index]);
    return { label, tone, values, zeroText: "no requests" };
  };
  const { format } = MILLISECONDS;
  const { p50_ms: median, p99_ms: p99 } = totals;
  return {
    scale: MILLISECONDS,
    lines: [line("Median", "accent", usage.p50_ms), line("p99", "second", usage.p99_ms)],
    summary: median === null ? "No requests" : `Median ${format(median)}, p99 ${format(p99)}`,
  };
}
