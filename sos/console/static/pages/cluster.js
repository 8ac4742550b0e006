/** The cluster, live: health, capacity, nodes, traffic, scrub and the findings of `sos doctor`. */

import { api, session } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { errorState, loadingState, notice, pageHeader } from "../lib/ui.js";
import { capacityCard } from "./cluster/capacity.js";
import { doctorCard } from "./cluster/doctor.js";
import { nodeCards } from "./cluster/nodes.js";
import { otherConsoles } from "./cluster/demo.js";
import { poll, refill } from "./cluster/poll.js";
import { scrubCard } from "./cluster/scrub.js";
import { summaryPanel } from "./cluster/summary.js";
import { trafficCharts } from "./cluster/traffic.js";

const OVERVIEW_INTERVAL_MS = 1000;
const DOCTOR_INTERVAL_MS = 3000;

export function render(container, _params, signal) {
  // A panel is {element, update}. Panels keep their buttons, so an update never takes the focus.
  const [summary, nodes, traffic] = [summaryPanel(), nodeCards(), trafficCharts(signal)];
  const [capacity, scrub, doctor] = [capacityCard(), scrubCard(), doctorCard()];
  const outage = h("div", { class: "slot" }, loadingState());
  const panels = h(
    "div",
    { class: "stack", hidden: true },
    [summary, capacity, nodes, traffic].map((panel) => panel.element),
    h("div", { class: "grid wide-columns" }, doctor.element, scrub.element),
  );
  let members = [];

  function show(overview) {
    members = overview.status.members;
    fill(outage);
    Object.assign(panels, { hidden: false, inert: false });
    for (const panel of [summary, capacity, nodes, traffic, scrub]) panel.update(overview);
  }

  function showOutage(error) {
    if (error.status === 403) {
      panels.hidden = true;
      refill(outage, errorState(error));
      return;
    }
    if (panels.inert) return;
    panels.inert = true;
    summary.showUnknown();
    const title = h("b", {}, `Node ${session.node}, which serves this page, does not answer. `);
    const stale = panels.hidden ? "" : "What you see below is out of date. ";
    const advice = `${error.status ? `${error.message} ` : ""}${stale}The page keeps trying.`;
    fill(outage, notice("danger", title, advice, session.is_demo && otherConsoles(members)));
  }

  const description = `Live, as node ${session.node} sees it.`;
  fill(container, pageHeader("Cluster", { description }), outage, panels);
  const fetcher = (route) => (limited) => api("GET", route, { signal: limited });
  poll(fetcher("cluster"), OVERVIEW_INTERVAL_MS, signal, show, showOutage);
  poll(fetcher("doctor"), DOCTOR_INTERVAL_MS, signal, doctor.update, doctor.showError);
}
