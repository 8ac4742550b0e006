/** The webhooks, live: the lag, the last error, the gaps and the skipped events of each. */

import { ADMIN, administers } from "../lib/administration.js";
import { admin, api } from "../lib/api.js";
import { fill, h, keepingFocus } from "../lib/dom.js";
import { formatCount, formatTime, plural } from "../lib/format.js";
import * as ops from "../lib/operations.js";
import { sortedByName } from "../lib/sorting.js";
import { badge, button, emptyState, loadingState, notice, pageHeader, table } from "../lib/ui.js";
import { poll, refill } from "./cluster/poll.js";
import { attempt, duration, notAllowed, withCode } from "./shared/widgets.js";
import { addDialog, detailsDialog, findWebhook } from "./webhooks/dialogs.js";

const INTERVAL_MS = 2000;
const BEHIND_S = 5; // The position is committed in batches, so a smaller lag means nothing.

const COLUMNS = [
  { label: "Webhook", cell: (webhook) => h("b", {}, webhook.name) },
  { label: "Target", class: "optional", cell: (webhook) => webhook.origin },
  { label: "State", class: "grow wraps", cell: stateCell },
  { label: "Buckets", class: "number optional", cell: (webhook) => formatCount(webhook.buckets) },
  { label: "Lag", class: "number optional", cell: (webhook) => duration(webhook.lag_s) },
];

export function render(container, _params, signal) {
  if (!administers(ADMIN.buckets)) {
    fill(container, pageHeader("Webhooks"), notAllowed(ADMIN.buckets));
    return;
  }
  const outage = h("div", { class: "slot" }, loadingState());
  const content = h("div", { class: "stack" });
  const failure = h("div", { class: "slot" });
  const columns = [...COLUMNS, { label: "Actions", class: "actions", cell: manageButton }];
  /** @type {{name: string}[]} */
  let registered = [];
  /** @type {{name: string}[] | null} */
  let deliveries = null;

  function manageButton({ name }) {
    async function open() {
      const webhook = await findWebhook(name, signal);
      if (webhook) detailsDialog(webhook);
      else addDialog(name); // Buckets still name a webhook that was removed.
    }
    const onclick = (event) => attempt(event.currentTarget, failure, open);
    return button("Manage", { kind: "small", "aria-label": `Manage ${name}`, onclick });
  }

  function show({ status }) {
    deliveries = status.webhooks ?? [];
    fill(outage);
    draw();
  }

  function keep({ webhooks }) {
    registered = webhooks;
    draw();
  }

  function draw() {
    if (!deliveries) return;
    const details = (name) => registered.find((each) => each.name === name);
    const webhooks = sortedByName(deliveries, (each) => each.name).map((each) => ({ ...details(each.name), ...each }));
    const list = webhooks.length > 0 ? table("webhooks", columns, webhooks) : noWebhooks();
    keepingFocus(content, () => refill(content, list));
  }

  const showOutage = (error) =>
    refill(outage, notice("danger", `${error.message} The page keeps trying.`));
  const description = "Webhooks receive the event notifications of buckets, in order.";
  const onclick = () => addDialog();
  const actions = button("Add webhook", { icon: "plus", kind: "primary", onclick });
  fill(container, pageHeader("Webhooks", { description, actions }), outage, failure, content);
  const request = (limited) => api("GET", "cluster", { signal: limited });
  poll(request, INTERVAL_MS, signal, show, showOutage);
  // The registry needs a quorum and the status does not, so the page works without the registry.
  const list = (limited) => admin(ops.LIST_WEBHOOKS, { body: {}, signal: limited });
  poll(list, INTERVAL_MS, signal, keep, () => {});
}

function noWebhooks() {
  const text = withCode("Add one here, or with `sos webhook create NAME URL`.");
  return h("div", { class: "card" }, emptyState("link", "No webhooks yet", text));
}

function stateCell(webhook) {
  const hint = (text) => h("span", { class: "hint" }, text);
  const time = (ms) => formatTime(new Date(ms));
  const hasGaps = webhook.gaps > 0;
  const skips = webhook.skipped > 0 && plural(webhook.skipped, "rejected event");
  return h(
    "div",
    { class: "two-lines" },
    h("div", { class: "row" }, state(webhook), hasGaps && badge("Missed events", "warning")),
    webhook.last_error && hint(`${webhook.last_error}, since ${time(webhook.failing_since_ms)}`),
    hasGaps && hint(`${plural(webhook.gaps, "gap")}, last on ${time(webhook.last_gap_ms)}`),
    skips && hint(`Skipped ${skips}, last on ${time(webhook.last_skip_ms)}`),
    webhook.never_fires?.length > 0 && hint(`Never fires: ${webhook.never_fires.join(", ")}`),
    webhook.warning && hint(webhook.warning),
    webhook.has_auth_token && hint("Sends a bearer token"),
  );
}

function state(webhook) {
  if (!webhook.is_registered) return badge("Not registered", "danger");
  if (webhook.last_error) return badge("Failing", "danger");
  if (webhook.buckets === 0) return badge("Unused");
  return webhook.lag_s >= BEHIND_S ? badge("Behind", "warning") : badge("Up to date", "ok");
}
