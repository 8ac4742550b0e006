/** The card that answers what `sos policy explain` answers. */

import { fill, h } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { button, card, field, notice } from "../../lib/ui.js";
import { attempt, textInput } from "../shared/widgets.js";
import { ROLE } from "./directory.js";
import { muted, policyView } from "./widgets.js";

export function explainCard({ directory, kind, name }) {
  const action = textInput({ required: true, value: "s3:GetObject" });
  const resource = textInput({ placeholder: "bucket/key" });
  const context = h("textarea", { rows: 1, placeholder: "aws:SourceIp=10.0.0.7" });
  const outcome = h("div", { class: "slot stack", "aria-live": "polite" });
  const submit = button("Explain", { type: "submit" });

  async function explain() {
    const answer = await directory.post(ops.EXPLAIN_ACCESS, {
      name,
      is_role: kind === ROLE,
      action: action.value.trim(),
      resource: resource.value,
      context: context.value.split("\n").filter((line) => line.trim()),
    });
    const [tone, word] = answer.is_allowed ? ["ok", "Allowed: "] : ["warning", "Denied: "];
    fill(
      outcome,
      notice(tone, h("b", {}, word), visible(answer.reason)),
      answer.statement && policyView(answer.statement),
      answer.notes.map((note) => muted(`Note: ${visible(note)}.`)),
    );
  }

  function onsubmit(event) {
    event.preventDefault();
    attempt(submit, outcome, explain);
  }

  const fields = [
    field("Action", action),
    field("Bucket or object", resource),
    field("Condition keys", context, "Optional, one KEY=VALUE on each line."),
  ];
  const form = h(
    "form",
    { class: "stack", onsubmit, oninput: () => fill(outcome) },
    h("div", { class: "grid" }, fields),
    h("div", {}, submit),
  );
  const description = "Names the statement that allows or denies a request.";
  return card({ title: "Explain access", description }, form, outcome);
}
