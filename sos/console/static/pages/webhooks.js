/** The webhooks, live: the lag, the last error and the gaps of each. */

import { api, session } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { formatCount, formatTime, plural } from "../lib/format.js";
import { badge, emptyState, loadingState, notice, pageHeader, table } from "../lib/ui.js";
import { poll, refill } from "./cluster/poll.js";
import { duration, rootOnly, withCode } from "./shared/widgets.js";

const INTERVAL_MS = 2000;
const BEHIND_S = 5; // The position is committed in batches, so a smaller lag means nothing.

const COLUMNS = [
  { label: "Webhook", cell: (webhook) => h("b", {}, webhook.name) },
  { label: "State", class: "grow wraps", cell: stateCell },
  { label: "Buckets", class: "number optional", cell: (webhook) => formatCount(webhook.buckets) },
  { label: "Lag", class: "number", cell: (webhook) => duration(webhook.lag_s) },
];

export function render(container, _params, signal) {
  if (!session.is_root) {
    fill(container, pageHeader("Webhooks"), rootOnly("see the webhooks"));
    return;
  }
  const outage = h("div", { class: "slot" }, loadingState());
  const content = h("div", { class: "stack" });

  function show({ status }) {
    const webhooks = status.webhooks ?? [];
    fill(outage);
    refill(content, webhooks.length > 0 ? table("webhooks", COLUMNS, webhooks) : noWebhooks());
  }

  const showOutage = (error) =>
    refill(outage, notice("danger", `${error.message} The page keeps trying.`));
  const description = "Webhooks receive the event notifications of buckets, in order.";
  fill(container, pageHeader("Webhooks", { description }), outage, content);
  const request = (limited) => api("GET", "cluster", { signal: limited });
  poll(request, INTERVAL_MS, signal, show, showOutage);
}

function noWebhooks() {
  const text = withCode("Register one with `sos webhook add NAME URL`.");
  return h("div", { class: "card" }, emptyState("link", "No webhooks yet", text));
}

function stateCell(webhook) {
  const hint = (text) => h("span", { class: "hint" }, text);
  const time = (ms) => formatTime(new Date(ms));
  const hasGaps = webhook.gaps > 0;
  return h(
    "div",
    { class: "two-lines" },
    h("div", { class: "row" }, state(webhook), hasGaps && badge("Missed events", "warning")),
    webhook.last_error && hint(`${webhook.last_error}, since ${time(webhook.failing_since_ms)}`),
    hasGaps && hint(`${plural(webhook.gaps, "gap")}, last on ${time(webhook.last_gap_ms)}`),
  );
}

function state(webhook) {
  if (!webhook.is_registered) return badge("Not registered", "danger");
  if (webhook.last_error) return badge("Failing", "danger");
  if (webhook.buckets === 0) return badge("Unused");
  return webhook.lag_s >= BEHIND_S ? badge("Behind", "warning") : badge("Up to date", "ok");
}
