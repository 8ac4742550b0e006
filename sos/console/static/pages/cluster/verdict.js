/** The top of the cluster page: what is wrong and what to do, from the findings of `sos doctor`. */

import { send } from "../../lib/api.js";
import { openDialog } from "../../lib/dialog.js";
import { h, keepingFocus } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { badge, button, load } from "../../lib/ui.js";
import { withCode } from "../shared/widgets.js";
import { refill } from "./poll.js";

const SEVERITIES = {
  broken: ["Broken", "danger"],
  "at risk": ["At risk", "warning"],
  note: ["Note", "info"],
};
const NO_REDUNDANCY =
  "But a failed disk can lose data. Use a store on several drives, RAID or more nodes, " +
  "and keep backups.";
const CAUTION =
  "While anything is wrong, do not stop another node or empty a data directory, unless these " +
  "steps say so. `DIR` is a node's data directory.";

export function verdictCard() {
  const heading = h("div", { "aria-live": "polite" });
  const list = h("div", { class: "card-body stack" });
  const header = h("header", { class: "card-header" }, heading);
  const element = h("section", { "aria-label": "Status" }, header, list);

  function show([tone, title, detail]) {
    element.className = `card verdict ${tone}`;
    refill(heading, h("h2", { class: "light" }, title), detail && h("p", {}, detail));
  }

  function update({ status, findings }) {
    show(verdict(status, findings));
    keepingFocus(list, () => refill(list, findings.map(finding)));
  }

  return { element, update, showUnknown: () => show(["", "The cluster's state is unknown.", ""]) };
}

/** Returns the findings that need attention, and whether all of them are only unfinished checks. */
export function problemsIn(findings) {
  const problems = findings.filter(({ severity }) => severity !== "note");
  const isPending = ({ runbook }) => runbook.endsWith("#checks-are-pending");
  return { problems, isChecking: problems.length > 0 && problems.every(isPending) };
}

/** @returns {[string, string, string]} The tone, the headline, and what it means for clients. */
function verdict(status, findings) {
  const { problems, isChecking } = problemsIn(findings);
  const hasDrives = status.drives.length > 0;
  const serves = `${hasDrives ? "The store" : "This node"} still serves requests.`;
  if (hasDrives && !status.ready) {
    return ["danger", "The store cannot serve requests now.", "Its clients wait or get errors."];
  }
  if (!status.cluster_id) {
    return ["warning", "This node is not part of a cluster yet.", "It serves no requests."];
  }
  if (!status.ready && status.quorum_impossible) {
    const effect = `This node cannot reach ${status.quorum_impossible.join(", ")}`;
    return ["danger", "The cluster has no majority.", `${effect}, so its requests fail.`];
  }
  if (!status.ready) {
    return ["danger", "This node cannot serve requests now.", "Its clients wait or get errors."];
  }
  if (isChecking && status.health === "healthy") {
    return ["info", "Some checks have not finished yet.", serves];
  }
  if (problems.length > 0) {
    const verb = problems.length === 1 ? "needs" : "need";
    const title = `${plural(problems.length, "problem")} ${verb} your attention.`;
    return problems.some(({ severity }) => severity === "broken")
      ? ["danger", title, "Some requests may fail."]
      : ["warning", title, serves];
  }
  if (status.health !== "healthy") {
    return ["warning", "The cluster is not fully healthy.", serves];
  }
  const lacksRedundancy = status.survives_disk_loss === false && !hasDrives;
  return ["ok", "Everything works.", lacksRedundancy ? NO_REDUNDANCY : ""];
}

function finding({ severity, text, advice, runbook }) {
  const [label, tone] = SEVERITIES[severity];
  const anchor = runbook.split("#").at(-1);
  const steps = button("Show steps", {
    kind: "small",
    "aria-label": `Show steps: ${anchor.replaceAll("-", " ")}`,
    onclick: () => showRunbook(anchor),
  });
  return h(
    "article",
    { class: "finding" },
    h("p", {}, badge(label, tone), " ", h("b", {}, withCode(text))),
    h("p", {}, "What to do: ", withCode(advice)),
    steps,
  );
}

/** scripts/reference.py derives runbooks.json from the manual, which is not installed with SOS. */
function showRunbook(anchor) {
  const content = h("div", { class: "stack" });
  openDialog({ title: "Runbook", kind: "wide", content });
  load(content, async () => {
    const { title, steps } = (await (await send("GET", "runbooks.json")).json())[anchor];
    const step = (text) => text.split("**").map(emphasized);
    const emphasized = (part, index) => (index % 2 ? h("b", {}, withCode(part)) : withCode(part));
    return [
      h("h3", {}, title),
      steps.map((text) => h("p", {}, step(text))),
      h("p", { class: "hint" }, withCode(CAUTION)),
    ];
  });
}
