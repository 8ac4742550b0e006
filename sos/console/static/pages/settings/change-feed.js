/** The card that enables a bucket's change feed, and sets how long it keeps events. */

import { ADMIN, adminDenial } from "../../lib/administration.js";
import { admin } from "../../lib/api.js";
import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { formatPeriod } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { disable } from "../../lib/permissions.js";
import { badge, button, card } from "../../lib/ui.js";
import { periodField } from "./fields.js";

const KEEP_DEFAULT_S = 7 * 86400;
const KEEP_MAX_S = 100 * 365 * 86400;
const CURSORS_EXPIRE =
  "The recorded events are deleted and every reader's cursor expires, unless event rules or " +
  "listeners keep the bucket recording.";

/**
 * Returns {element, refresh}. `feed` is the field `changes` of the bucket's row.
 * @param {import("../bucket-settings.js").SettingsPage} page
 */
export function changeFeedCard({ name, describe }, feed) {
  const [state, explanation] = [h("div"), h("p", { class: "muted" })];
  const reason = adminDenial(ADMIN.buckets);
  const start = disable(button("", { onclick: enable }), reason);
  const stop = disable(button("Disable change feed", { onclick: confirmDisabling }), reason);

  function show(current) {
    feed = current;
    const inactive = badge(feed?.keep_s ? "Recording" : "Off");
    fill(state, feed && (feed.is_enabled ? badge("Enabled", "ok") : inactive));
    fill(explanation, explain(feed));
    fill(start, feed?.is_enabled ? "Edit retention" : "Enable change feed");
    stop.hidden = !feed?.is_enabled;
  }

  function enable() {
    const keep = periodField("Keep events for", feed.is_enabled ? feed.keep_s : KEEP_DEFAULT_S);
    formDialog({
      title: "Change feed",
      content: keep.element,
      submitLabel: "Save",
      async submit() {
        const body = { name, keep_s: keep.read() };
        if (body.keep_s > KEEP_MAX_S) throw new Error("A feed keeps events for at most 100 years.");
        show(await admin(ops.ENABLE_FEED, { body }));
      },
    });
  }

  async function confirmDisabling() {
    const isDisabled = await formDialog({
      title: "Disable the change feed?",
      content: h("p", {}, CURSORS_EXPIRE),
      submitLabel: "Disable",
      isDanger: true,
      submit: () => admin(ops.DISABLE_FEED, { body: { name } }).then(show),
    });
    if (isDisabled) start.focus();
  }

  show(feed);
  const description = "Lets programs read every change, in order.";
  const buttons = h("div", { class: "row" }, start, stop);
  return {
    element: card({ title: "Change feed", description, actions: state }, explanation, buttons),
    refresh: async () => show((await describe()).changes),
  };
}

function explain(feed) {
  if (!feed) return "You may not see the state of the feed.";
  if (!feed.keep_s) return "This bucket does not record its changes.";
  const kept = `Events are kept for ${formatPeriod(feed.keep_s)}`;
  const readers = feed.has_notifications ? "event rules" : "listeners";
  return feed.is_enabled ? `${kept}.` : `${kept}, as long as the bucket has ${readers}.`;
}
