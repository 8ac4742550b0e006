/** The part of the overview that shows the usage records. Its failures stay within it. */

import { api } from "../../lib/api.js";
import { fill, h, keepingFocus } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import { button, loadingState, notice } from "../../lib/ui.js";
import { poll, refill } from "../cluster/poll.js";
import { partHeader, rangePicker } from "./ranges.js";
import { rankingCards } from "./ranking.js";
import { storeCharts } from "./store-charts.js";

const INTERVALS_MS = { hour: 5000, day: 30000, month: 60000, year: 60000 };
const RANKING_INTERVAL_MS = 30000;
const YOUNG_STEPS_MIN = 6;
const SHADING = "Gray times have no records, for example because the store was down.";
const REASONS = {
  unreachable: "is unreachable",
  no_answer: "did not answer",
};

/**
 * Returns a panel of the overview. It starts to load with the first status, which shows that the
 * login may see the totals.
 * @param {string | undefined} chosen The range in the address.
 * @param {AbortSignal} signal
 */
export function usagePanel(chosen, signal) {
  const ranges = Object.keys(INTERVALS_MS);
  const picker = rangePicker(ranges, show);
  const charts = storeCharts(signal);
  const ranking = rankingCards();
  const missing = h("div", { class: "slot" });
  const hint = h("p", { class: "hint" }, SHADING);
  const chartPart = polledPart("The charts", [missing, charts.element, hint]);
  const rankingPart = polledPart("The buckets' sizes", ranking.element);
  /** @type {AbortController | null} Ends the requests for the current range. */
  let current = null;
  signal.addEventListener("abort", () => current?.abort());

  /**
   * @param {string} range
   * @param {boolean} isDefault Whether the user has chosen no range. The charts then show the day,
   *   or the minutes of a store whose records are younger than an hour.
   */
  function show(range, isDefault = false) {
    current?.abort();
    current = new AbortController();
    picker.mark(range);
    const showUsage = (usage) => {
      if (!isDefault) charts.update(usage);
      else if (range === "hour") charts.update(sinceFirstRecord(usage));
      else if (isYoungerThanAnHour(usage)) show("hour", true);
      else charts.update(usage);
      refill(missing, missingNotice(usage.missing) ?? incompleteNotice(usage.is_incomplete));
    };
    const options = { signal: current.signal, retry: () => show(range, isDefault) };
    chartPart.follow(`usage?range=${range}`, INTERVALS_MS[range], showUsage, options);
    const rankingRoute = `buckets/ranking?range=${range}`;
    rankingPart.follow(rankingRoute, RANKING_INTERVAL_MS, ranking.update, options);
  }

  function update({ status }) {
    charts.showStatus(status);
    if (current) return;
    if (chosen && ranges.includes(chosen)) show(chosen);
    else show("day", true);
  }

  const header = partHeader("Usage", picker.element);
  const element = h("div", { class: "stack" }, header, chartPart.element, rankingPart.element);
  return { element, update };
}

function isYoungerThanAnHour({ requests_per_s: rates, step_s: stepS }) {
  return rates.slice(0, -3600 / stepS).every((rate) => rate === null);
}

/** Drops the steps before the first record, which would take most of a new store's charts. */
function sinceFirstRecord(usage) {
  const rates = usage.requests_per_s;
  const first = rates.findIndex((rate) => rate !== null);
  const skipped = Math.max(0, Math.min(first, rates.length - YOUNG_STEPS_MIN));
  const columns = Object.entries(usage)
    .filter(([name, value]) => Array.isArray(value) && name !== "missing")
    .map(([name, values]) => [name, values.slice(skipped)]);
  const startS = usage.start_s + skipped * usage.step_s;
  return { ...usage, ...Object.fromEntries(columns), start_s: startS };
}

/** @param {{name: string, reason: string}[]} nodes */
function missingNotice(nodes) {
  if (nodes.length === 0) return null;
  const causes = nodes.map(({ name, reason }) => `${visible(name)} ${REASONS[reason]}`).join(", ");
  const whose = nodes.length === 1 ? "its" : "their";
  const effect = `Traffic, requests and latency lack ${whose} share in the whole range.`;
  return notice("warning", h("b", {}, `${causes}. `), effect);
}

/** @param {boolean[]} isIncomplete */
function incompleteNotice(isIncomplete) {
  if (!isIncomplete.includes(true)) return null;
  const effect =
    "In the yellow times, the figures may lack the share of a node that was later removed, " +
    "was killed, or lost its records.";
  return notice("info", h("b", {}, "Some records are missing. "), effect);
}

/**
 * Wraps `content`, which one route fills, with its loading and error states.
 * @param {string} subject A plural that starts a sentence.
 * @param {any} content
 */
function polledPart(subject, content) {
  const state = h("div", { class: "slot" }, loadingState());
  const body = h("div", { class: "stack", hidden: true }, content);

  function follow(route, intervalMs, onAnswer, { signal, retry }) {
    // The figures of the previous range stay, dimmed, so that the page does not jump.
    body.ariaBusy = "true";
    const request = (limited) => api("GET", route, { signal: limited });
    const show = (answer) => {
      onAnswer(answer);
      if (signal.aborted) return;
      fill(state);
      Object.assign(body, { hidden: false, ariaBusy: null });
    };
    const showFailure = (error) => {
      body.hidden = Boolean(body.ariaBusy);
      const title = `${subject} ${body.hidden ? "could not be loaded" : "are out of date"}. `;
      const again = button("Try again", { kind: "small", onclick: retry });
      const failure = notice("warning", h("b", {}, title), `${error.message} `, again);
      keepingFocus(state, () => fill(state, failure));
    };
    poll(request, intervalMs, signal, show, showFailure);
  }

  return { element: h("div", { class: "stack" }, state, body), follow };
}
