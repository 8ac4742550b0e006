/** The cluster, live: what is wrong, and then its figures, usage, nodes and scrub. */

import { api, session } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { errorState, loadingState, notice, pageHeader } from "../lib/ui.js";
import { capacityCard } from "./cluster/capacity.js";
import { driveCards } from "./cluster/drives.js";
import { nodeCards } from "./cluster/nodes.js";
import { otherConsoles } from "./cluster/demo.js";
import { poll, refill } from "./cluster/poll.js";
import { scrubCard } from "./cluster/scrub.js";
import { summaryPanel } from "./cluster/summary.js";
import { verdictCard } from "./cluster/verdict.js";
import { partHeader } from "./usage/ranges.js";
import { usagePanel } from "./usage/store-usage.js";

const OVERVIEW_INTERVAL_MS = 1000;

export function render(container, { range }, signal) {
  // A panel is {element, update}. Panels keep their buttons, so an update never takes the focus.
  const [verdict, summary] = [verdictCard(), summaryPanel()];
  const hardware = [driveCards(), nodeCards()];
  const heading = { element: partHeader("Storage"), update() {} };
  const usage = usagePanel(range, signal);
  // The demo's Kill buttons stand next to the health that they change.
  const middle = session.is_demo ? [...hardware, usage, heading] : [usage, heading, ...hardware];
  const all = [verdict, summary, ...middle, capacityCard(), scrubCard()];
  const outage = h("div", { class: "slot" }, loadingState());
  const panels = h("div", { class: "stack", hidden: true }, all.map((panel) => panel.element));
  let members = [];

  function show(overview) {
    members = overview.status.members;
    fill(outage);
    Object.assign(panels, { hidden: false, inert: false });
    for (const panel of all) panel.update(overview);
  }

  function showOutage(error) {
    if (error.status === 403) {
      panels.hidden = true;
      refill(outage, errorState(error));
      return;
    }
    if (panels.inert) return;
    panels.inert = true;
    verdict.showUnknown();
    summary.showUnknown();
    const title = h("b", {}, `Node ${session.node}, which serves this page, does not answer. `);
    const stale = panels.hidden ? "" : "What you see below is out of date. ";
    const advice = `${error.status ? `${error.message} ` : ""}${stale}The page keeps trying.`;
    fill(outage, notice("danger", title, advice, session.is_demo && otherConsoles(members)));
  }

  const description = "The health and the usage of the whole store.";
  fill(container, pageHeader("Overview", { description }), outage, panels);
  const request = (limited) => api("GET", "cluster", { signal: limited });
  poll(request, OVERVIEW_INTERVAL_MS, signal, show, showOutage);
}
