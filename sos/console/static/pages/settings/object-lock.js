/** The card that enables object lock, and sets the default retention. */

import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { s3, s3Xml, xml } from "../../lib/s3.js";
import { toast } from "../../lib/toast.js";
import { badge, button, card, field, notice } from "../../lib/ui.js";
import { attempt, select, showingFailure, textInput } from "../shared/widgets.js";
import { numberInput, numberOf, showField } from "./fields.js";
import { leaf, textAt } from "./formats.js";
import { section } from "./section.js";
import { setVersioning } from "./versioning.js";

const MODES = [["", "None"], ["GOVERNANCE", "Governance"], ["COMPLIANCE", "Compliance"]];
const EFFECTS = {
  "": "A version is locked only if a request asks for it.",
  GOVERNANCE: "Only a key that may bypass governance can delete a version during that period.",
  COMPLIANCE: "Nobody can delete a version during that period, not even the root key.",
};
const PERIOD_MAX = { Days: 36500, Years: 100 };
const PERMANENT = "Object lock also enables versioning. Neither can be turned off again.";

/** @param {import("../bucket-settings.js").SettingsPage} page */
export function objectLockCard({ name, may, describe, signal }, onChange) {
  const target = { bucket: name, query: { "object-lock": "" }, signal };
  const [state, failure] = [h("div"), h("div", { class: "slot" })];
  const explanation = h("p", { class: "muted" });
  const edit = button("", { onclick: () => attempt(edit, failure, change) });

  async function refresh() {
    const lock = await readLock(target);
    fill(state, lock ? badge("Enabled", "ok") : badge("Off"));
    fill(explanation, explain(lock));
    fill(edit, lock ? "Edit default retention" : "Enable object lock");
    return lock;
  }

  async function change() {
    const lock = await refresh();
    async function save(body) {
      const needsVersioning = !lock && (await describe()).versioning !== "enabled";
      if (needsVersioning) await setVersioning(name, "Enabled");
      await s3("PUT", { ...target, body });
      toast("Saved the object lock settings.");
    }
    // A failed attempt may have enabled versioning, so cancelling refreshes too.
    const refreshAll = () => showingFailure(failure, () => Promise.all([refresh(), onChange()]));
    lockDialog(name, lock, save).then(refreshAll);
  }

  const body = section(async () => {
    await refresh();
    return [explanation, failure, h("div", {}, may.guard(edit, "PutObjectLockConfiguration"))];
  });
  return card({ title: "Object lock", actions: state }, body);
}

/** Returns the default retention, whose mode may be "", or null if object lock is off. */
async function readLock(target) {
  try {
    const root = await s3Xml("GET", target);
    const unit = textAt(root, "Years") ? "Years" : "Days";
    return { mode: textAt(root, "Mode"), unit, period: textAt(root, unit) };
  } catch (error) {
    if (error.code === "ObjectLockConfigurationNotFoundError") return null;
    throw error;
  }
}

function explain(lock) {
  if (!lock) return "Object lock protects versions from deletion for a period that you choose.";
  if (!lock.mode) return `There is no default retention. ${EFFECTS[""]}`;
  const period = plural(Number(lock.period), lock.unit === "Years" ? "year" : "day");
  return `Each new version is locked for ${period}. ${EFFECTS[lock.mode]}`;
}

function lockDialog(bucket, lock, save) {
  const mode = select(MODES, { value: lock?.mode, onchange: show });
  const period = numberInput(lock?.period, { required: true });
  const units = Object.keys(PERIOD_MAX).map((each) => [each, each]);
  const unit = select(units, { value: lock?.unit, onchange: show });
  const length = h("div", { class: "with-unit" }, field("Period", period), field("Unit", unit));
  const effect = h("div", { "aria-live": "polite" });
  const typed = textInput({ required: true });
  const content = [
    !lock && notice("warning", PERMANENT),
    field("Default retention", mode, "Applies to new versions. Existing versions do not change."),
    length,
    effect,
    field("Type the bucket's name to confirm", typed),
  ];

  function show() {
    const isCompliance = mode.value === "COMPLIANCE";
    length.hidden = !mode.value;
    period.disabled = !mode.value;
    period.max = PERIOD_MAX[unit.value];
    fill(effect, notice(isCompliance ? "warning" : "info", EFFECTS[mode.value]));
    showField(typed, !lock || isCompliance);
  }

  function submit() {
    const isConfirmed = typed.disabled || typed.value.trim() === bucket;
    if (!isConfirmed) throw new Error(`Type ${bucket} to confirm.`);
    const retention = [leaf("Mode", mode.value), leaf(unit.value, numberOf(period))];
    const rule = mode.value && xml("Rule", xml("DefaultRetention", retention));
    return save(xml("ObjectLockConfiguration", leaf("ObjectLockEnabled", "Enabled"), rule));
  }

  show();
  const submitLabel = lock ? "Save" : "Enable";
  return formDialog({ title: "Object lock", content, submitLabel, submit });
}
