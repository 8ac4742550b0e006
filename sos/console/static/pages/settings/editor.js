/** The card that edits one of the documents in documents.js. Only the server validates the text. */

import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { s3 } from "../../lib/s3.js";
import { toast } from "../../lib/toast.js";
import { badge, button, card, notice } from "../../lib/ui.js";
import { watchEdits } from "../../lib/unsaved.js";
import { attempt } from "../shared/widgets.js";
import { section } from "./section.js";

const [ROWS_MIN, ROWS_MAX] = [3, 24];

/** Returns {element, refresh}. `refresh()` reads the document again, but keeps unsaved text. */
export function editorCard(bucket, kind, signal, onChange = () => {}) {
  const target = { bucket, query: { [kind.subresource]: "" }, signal };
  const [state, failure] = [h("div"), h("div", { class: "slot" })];
  const text = h("textarea", {
    class: "mono editor",
    "aria-label": kind.title,
    placeholder: `No ${kind.noun}. Write one, or start from an example.`,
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

  /** Shows the stored document, unless the editor holds other text than `replaceable`. */
  async function refresh(replaceable = stored) {
    try {
      stored = kind.indent(await (await s3("GET", target)).text());
    } catch (error) {
      if (error.code !== kind.absentCode) throw error;
      stored = "";
    }
    if (text.value === replaceable) text.value = stored;
    showState();
  }

  async function store() {
    const body = text.value;
    if (!body.trim()) throw new Error(`The ${kind.noun} is empty, so there is nothing to save.`);
    await refresh(null);
    if (stored !== base && !(await confirmOverwriting())) return;
    await s3("PUT", { ...target, body });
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
        await s3("DELETE", target);
        await onChange();
      },
    });
    if (!isRemoved) return;
    stored = "";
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

  const examples = kind.examples(bucket);
  const exampleButton = ([label, example]) =>
    button(label, { kind: "small", onclick: () => insert(example) });
  watchEdits(kind.title, isChanged, signal);

  const body = section(async () => {
    await refresh();
    const label = h("span", { class: "hint" }, "Add an example:");
    const buttons = Object.entries(examples).map(exampleButton);
    return [
      h("div", { class: "row", role: "group", "aria-label": "Examples" }, label, buttons),
      text,
      failure,
      h("div", { class: "row spread" }, h("div", { class: "row" }, save, discard), remove),
    ];
  });
  const element = card({ title: kind.title, description: kind.description, actions: state }, body);
  return { element, refresh };
}
