/** Edits one of a bucket's documents as text. Only the server validates the text. */

import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { toast } from "../../lib/toast.js";
import { badge, button, notice } from "../../lib/ui.js";
import { watchEdits } from "../../lib/unsaved.js";
import { attempt } from "../shared/widgets.js";
import { storedDocument } from "./stored-document.js";

const [ROWS_MIN, ROWS_MAX] = [3, 24];

/**
 * `refresh()` reads the document again, keeps unsaved text, and calls `onStored`.
 * @param {import("../bucket-settings.js").SettingsPage} page
 * @param {import("./stored-document.js").DocumentKind} kind
 * @param {{onChange: () => unknown, onStored?: (text: string) => void}} listeners
 */
export function textEditor({ name: bucket, may, signal }, kind, { onChange, onStored }) {
  const { read, write } = storedDocument(bucket, kind, signal);
  const denial = may.reason(kind.operations.put);
  const examples = Object.entries(denial ? {} : (kind.examples?.(bucket) ?? {}));
  const invitation = examples.length > 0 ? " Write one, or start from an example." : "";
  const [state, failure] = [h("div"), h("div", { class: "slot" })];
  const text = h("textarea", {
    class: "mono editor",
    "aria-label": kind.title,
    placeholder: `No ${kind.noun}.${invitation}`,
    readonly: Boolean(denial),
    spellcheck: "false",
    autocapitalize: "off",
    oninput: () => showState(),
  });
  const save = button("Save", { kind: "primary", onclick: () => attempt(save, failure, store) });
  const discard = button("Discard changes", { onclick: () => edit(stored) });
  const remove = button("Remove", { kind: "ghost danger", onclick: confirmRemoval });
  let stored = "";
  /** The stored document from which the text in the editor started. */
  let base = "";
  const isChanged = () => text.value !== stored;

  function showState() {
    if (!isChanged()) base = stored;
    text.rows = Math.min(Math.max(text.value.split("\n").length, ROWS_MIN), ROWS_MAX);
    const saved = stored ? badge("Active", "ok") : badge("Not set");
    fill(state, isChanged() ? badge("Unsaved changes", "warning") : saved);
    discard.hidden = !isChanged();
    remove.hidden = !stored;
  }

  function edit(value) {
    text.value = value;
    text.focus();
    fill(failure);
    showState();
  }

  /**
   * Shows the stored document, unless the editor holds other text than `replaceable`.
   * @param {string | null} replaceable
   */
  async function refresh(replaceable = stored) {
    stored = await read();
    onStored?.(stored);
    if (text.value === replaceable) text.value = stored;
    showState();
  }

  async function store() {
    const body = text.value;
    if (!body.trim()) throw new Error(`The ${kind.noun} is empty, so there is nothing to save.`);
    await refresh(null);
    if (stored !== base && !(await confirmOverwriting())) return;
    await write(body);
    toast(`Saved the ${kind.noun}.`);
    await Promise.all([refresh(body), onChange()]);
    base = stored;
  }

  function confirmOverwriting() {
    const warning = `The stored ${kind.noun} changed while you were editing. Saving undoes that.`;
    return formDialog({
      title: `Overwrite the ${kind.noun}?`,
      content: h("p", {}, warning),
      submitLabel: "Overwrite",
      isDanger: true,
      submit: () => true,
    });
  }

  async function confirmRemoval() {
    const isRemoved = await formDialog({
      title: `Remove the ${kind.noun}`,
      content: h("p", {}, `The ${kind.noun} of ${bucket} stops applying at once.`),
      submitLabel: "Remove",
      isDanger: true,
      async submit() {
        await write("");
        await onChange();
      },
    });
    if (!isRemoved) return;
    stored = "";
    onStored?.(stored);
    edit("");
  }

  function insert(example) {
    const merged = text.value.trim() ? kind.merge(text.value, example) : kind.indent(example);
    if (merged === null) {
      fill(failure, notice("danger", "Correct or clear the text before you add an example."));
    } else if (merged === text.value) {
      toast(`The ${kind.noun} has this rule already.`);
    } else {
      edit(merged);
      text.scrollTop = text.scrollHeight;
    }
  }

  /** Selects `part` of the text, and scrolls to it. */
  function select(part) {
    const start = text.value.indexOf(part);
    text.focus();
    if (start < 0) return;
    text.setSelectionRange(start, start + part.length);
    const linesIn = (value) => value.split("\n").length - 1;
    const share = linesIn(text.value.slice(0, start)) / linesIn(text.value);
    text.scrollTop = share * text.scrollHeight;
  }

  watchEdits(kind.title, isChanged, signal);
  may.guard(save, kind.operations.put);
  may.guard(remove, kind.operations.remove);
  const label = h("span", { class: "hint" }, "Add an example:");
  const buttons = examples.map(([name, example]) =>
    button(name, { kind: "small", onclick: () => insert(example) }),
  );
  const element = h(
    "div",
    { class: "stack" },
    buttons.length > 0 &&
      h("div", { class: "row", role: "group", "aria-label": "Examples" }, label, buttons),
    text,
    failure,
    h("div", { class: "row spread" }, h("div", { class: "row" }, save, discard), remove),
  );
  return { element, state, refresh, select };
}
