/** The webhooks, live: the lag, the last error, the gaps and the skipped events of each. */

import { admin, api, session } from "../lib/api.js";
import { formDialog, openDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { formatCount, formatTime, plural } from "../lib/format.js";
import {
  badge,
  button,
  copyField,
  emptyState,
  field,
  loadingState,
  notice,
  pageHeader,
  table,
} from "../lib/ui.js";
import { poll, refill } from "./cluster/poll.js";
import { checkbox, duration, rootOnly, textInput, withCode } from "./shared/widgets.js";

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

  let registered = [];

  function show({ status }) {
    const details = (name) => registered.find((each) => each.name === name);
    const webhooks = (status.webhooks ?? []).map((each) => ({ ...details(each.name), ...each }));
    fill(outage);
    refill(content, webhooks.length > 0 ? table("webhooks", COLUMNS, webhooks) : noWebhooks());
  }

  const showOutage = (error) =>
    refill(outage, notice("danger", `${error.message} The page keeps trying.`));
  const description = "Webhooks receive the event notifications of buckets, in order.";
  const actions = button("Add webhook", { icon: "plus", kind: "primary", onclick: addWebhook });
  fill(container, pageHeader("Webhooks", { description, actions }), outage, content);
  const request = (limited) => api("GET", "cluster", { signal: limited });
  poll(request, INTERVAL_MS, signal, show, showOutage);
  // The registry needs a quorum and the status does not, so the page works without the registry.
  const list = (limited) => admin("GET", "/webhooks", { body: {}, signal: limited });
  const keep = (answer) => (registered = answer.webhooks);
  poll(list, INTERVAL_MS, signal, keep, () => {});
}

async function addWebhook() {
  const name = textInput({ required: true });
  const url = textInput({ required: true });
  const token = textInput({ type: "password", autocomplete: "new-password" });
  const [replaces, replacesLabel] = checkbox("Replace an existing webhook, and keep its secret");
  const added = await formDialog({
    title: "Add webhook",
    content: [
      field("Name", name),
      field("URL", url, "Every bucket owner can send events to this address."),
      field("Bearer token", token, "Optional. SOS never shows it again."),
      replacesLabel,
    ],
    submitLabel: "Save",
    submit() {
      const body = {
        name: name.value.trim(),
        url: url.value.trim(),
        auth_token: token.value.trim() || null,
        replace: replaces.checked,
        keep_secret: true,
      };
      return admin("POST", "/webhooks", { body });
    },
  });
  if (!added?.secret) return;
  const dialog = openDialog({
    title: "Webhook added",
    content: h(
      "div",
      { class: "stack" },
      notice("warning", "Keep the secret now: it is not shown again."),
      copyField("ARN", added.arn),
      copyField("Signing secret", added.secret),
    ),
    actions: button("Done", { kind: "primary", onclick: () => dialog.close() }),
  });
}

function noWebhooks() {
  const text = withCode("Add one here, or with `sos webhook add NAME URL`.");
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
    webhook.has_auth_token && hint("Sends a bearer token"),
  );
}

function state(webhook) {
  if (!webhook.is_registered) return badge("Not registered", "danger");
  if (webhook.last_error) return badge("Failing", "danger");
  if (webhook.buckets === 0) return badge("Unused");
  return webhook.lag_s >= BEHIND_S ? badge("Behind", "warning") : badge("Up to date", "ok");
}
