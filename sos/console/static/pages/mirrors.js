/** The mirrors, live: the source time that each has reached, its lag and its error. */

import { ADMIN, administers } from "../lib/administration.js";
import { admin, api } from "../lib/api.js";
import { fill, h, keepingFocus } from "../lib/dom.js";
import { formatBytes, formatExactTime, plural } from "../lib/format.js";
import * as ops from "../lib/operations.js";
import { bucketHref } from "../lib/router.js";
import { toast } from "../lib/toast.js";
import { sortedByName } from "../lib/sorting.js";
import { badge, button, emptyState, loadingState, notice, pageHeader, table } from "../lib/ui.js";
import { poll, refill } from "./cluster/poll.js";
import { mirrorReports } from "./mirror-reports.js";
import { attempt, duration, notAllowed, withCode } from "./shared/widgets.js";

const INTERVAL_MS = 2000;
const ALL_BUCKETS = "*";
const STATES = {
  following: ["Following", "ok"],
  copying: ["First copy", "accent"],
  paused: ["Paused", "warning"],
  behind: ["Behind", "warning"],
  retrying: ["Retrying", "danger"],
  stopped: ["Stopped", "danger"],
};
const FOOTNOTE =
  "An idle mirror records its time once a minute, so its lag rises although it lacks nothing. " +
  "If the source is lost, `sos mirror promote BUCKET` makes a mirror writable.";

const COLUMNS = [
  { label: "Bucket", cell: bucketCell },
  { label: "Source", class: "optional", cell: (mirror) => mirror.source },
  { label: "State", class: "grow wraps", cell: stateCell },
];

export function render(container, _params, signal) {
  if (!administers(ADMIN.mirrors)) {
    fill(container, pageHeader("Mirrors"), notAllowed(ADMIN.mirrors));
    return;
  }
  const outage = h("div", { class: "slot" }, loadingState());
  const failure = h("div", { class: "slot" });
  const content = h("div", { class: "stack" });
  const cell = (mirror) => pauseButton(mirror, failure);
  const columns = [...COLUMNS, { label: "Actions", class: "actions", cell }];

  function show({ status: { mirrors = [], mirrored_by: remote = [] } }) {
    const footnote = h("p", { class: "hint" }, withCode(FOOTNOTE));
    const empty = remote.length === 0 && noMirrors();
    const rows = sortedByName(mirrors, (mirror) => mirror.bucket);
    const list = rows.length > 0 ? [table("mirrors", columns, rows), footnote] : empty;
    fill(outage);
    keepingFocus(content, () => refill(content, list));
  }

  const showOutage = (error) =>
    refill(outage, notice("danger", `${error.message} The page keeps trying.`));
  const description = "A mirror is a read-only bucket that follows a bucket of another cluster.";
  const reports = mirrorReports(signal);
  fill(container, pageHeader("Mirrors", { description }), outage, failure, content, reports);
  const request = (limited) => api("GET", "cluster", { signal: limited });
  poll(request, INTERVAL_MS, signal, show, showOutage);
}

function noMirrors() {
  const text = withCode("On the cluster for the copy, run `sos mirror create BUCKET --from URL`.");
  return h("div", { class: "card" }, emptyState("copy", "No mirrors yet", text));
}

function bucketCell({ bucket }) {
  return bucket === ALL_BUCKETS ? "New buckets" : h("a", { href: bucketHref(bucket) }, bucket);
}

function stateCell(mirror) {
  const { state, error, reached_ms: reachedMs, staged_objects: staged } = mirror;
  const [label, tone] = STATES[state] ?? [state, ""];
  const hint = (text) => h("span", { class: "hint" }, text);
  const progress =
    reachedMs === null
      ? "No complete copy yet"
      : `Reached ${formatExactTime(reachedMs)}, lag ${duration(mirror.lag_s)}`;
  return h(
    "div",
    { class: "two-lines" },
    h("div", { class: "row" }, badge(label, tone), mirror.bucket !== ALL_BUCKETS && progress),
    staged > 0 && hint(`${plural(staged, "object")} (${formatBytes(mirror.staged_bytes)}) staged`),
    error && hint(withCode(error)),
  );
}

function pauseButton({ bucket, state }, failure) {
  const verb = ["paused", "stopped"].includes(state) ? "Resume" : "Pause";
  const isAll = bucket === ALL_BUCKETS;
  const name = isAll ? "all mirrors" : bucket;

  async function change() {
    await admin(verb === "Pause" ? ops.PAUSE_MIRROR : ops.RESUME_MIRROR, { body: { bucket } });
    toast(`${verb}d ${name}.`);
  }

  const onclick = (event) => attempt(event.currentTarget, failure, change);
  const options = { kind: "small", "aria-label": `${verb} ${name}`, onclick };
  return button(isAll ? `${verb} all` : verb, options);
}
