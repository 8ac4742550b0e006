/** The dialogs that create and delete snapshots, and set the history window and the schedule. */

import { formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { formatExactTime } from "../lib/format.js";
import { field, notice } from "../lib/ui.js";
import { numberInput, periodField } from "../pages/settings/fields.js";
import { textInput } from "../pages/shared/widgets.js";
import { HISTORY_DEFAULT_DAYS, request, setHistory } from "./requests.js";

export function createDialog(bucket, { history }) {
  const name = textInput({ required: true });
  const time = h("input", { type: "datetime-local", step: 1, disabled: !history });
  const hint = history ? "In your time zone. Empty means now." : "This needs a history window.";
  return formDialog({
    title: "Create snapshot",
    content: [field("Name", name), field("Earlier time", time, hint)],
    submitLabel: "Create",
    submit() {
      const atMs = time.value ? new Date(time.value).getTime() : null;
      return request("PUT", bucket, "snapshots", { name: name.value.trim(), "at-ms": atMs });
    },
  });
}

export function deleteDialog({ bucket, name, time_ms: timeMs }, { history }) {
  const loss = "objects that only this snapshot holds are lost for good.";
  const end = history && timeMs >= history.since_ms && timeMs + history.keep_s * 1000;
  const consequence = end
    ? notice("info", `The history covers its time until ${formatExactTime(end)}. Then ${loss}`)
    : notice("warning", `This cannot be undone: ${loss}`);
  return formDialog({
    title: `Delete the snapshot ${name}?`,
    content: [h("p", {}, "The current objects do not change."), consequence],
    submitLabel: "Delete",
    isDanger: true,
    submit: () => request("DELETE", bucket, "snapshots", { name }),
  });
}

export function windowDialog(bucket, { history }) {
  const keepS = history?.keep_s ?? HISTORY_DEFAULT_DAYS * 86400;
  const keep = periodField("Keep every state for", keepS, { min: 0 });
  const hint = "0 turns the window off. States outside the window are lost, but snapshots stay.";
  return formDialog({
    title: "History window",
    content: [keep.element, h("p", { class: "hint" }, hint)],
    submitLabel: "Save",
    submit: () => setHistory(bucket, keep.read()),
  });
}

export function scheduleDialog(bucket, { schedule }) {
  const every = periodField("Take a snapshot every", schedule?.every_s ?? 3600, { min: 0 });
  const keep = numberInput(schedule?.keep ?? 48, { required: true });
  const hint = "Older scheduled snapshots are deleted. An interval of 0 ends the schedule.";
  return formDialog({
    title: "Snapshot schedule",
    content: [every.element, field("Snapshots to keep", keep, hint)],
    submitLabel: "Save",
    submit() {
      const parameters = { "every-s": every.read(), keep: every.read() && keep.valueAsNumber };
      return request("PUT", bucket, "schedule", parameters);
    },
  });
}
