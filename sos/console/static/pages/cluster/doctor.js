/** The card with the findings of `sos doctor` and their advice. */

import { h } from "../../lib/dom.js";
import { badge, card, loadingState, notice } from "../../lib/ui.js";
import { withCode } from "../shared/widgets.js";
import { refill } from "./poll.js";

const SEVERITIES = {
  broken: ["Broken", "danger"],
  "at risk": ["At risk", "warning"],
  note: ["Note", "info"],
};

export function doctorCard() {
  const body = h("div", { class: "stack section" }, loadingState());
  const allClear = () => notice("ok", "No problems found.");
  const description = withCode("The findings of `sos doctor`.");
  return {
    element: card({ title: "Doctor", description }, body),
    update: ({ findings }) => refill(body, findings.length ? findings.map(finding) : allClear()),
    showError: (error) => refill(body, notice("warning", `The check failed. ${error.message}`)),
  };
}

function finding({ severity, text, advice, runbook }) {
  return h(
    "article",
    { class: "finding" },
    h("p", {}, badge(...SEVERITIES[severity]), " ", h("b", {}, withCode(text))),
    h("p", {}, withCode(advice)),
    h("p", { class: "hint" }, "Runbook: ", runbook),
  );
}
