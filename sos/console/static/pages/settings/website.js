/** The card of a bucket's website: its state, a form, and the XML with the routing rules. */

import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import { s3, xml } from "../../lib/s3.js";
import { badge, button, card, copyField, field, notice } from "../../lib/ui.js";
import { listSnapshots } from "../../snapshots/requests.js";
import { attempt, select, showingFailure, textInput } from "../shared/widgets.js";
import { textEditor } from "./editor.js";
import { columns, showField } from "./fields.js";
import { branch, indentXml, leaf, parseXml, textAt, XML_FORMAT } from "./formats.js";
import { section } from "./section.js";
import { storedDocument } from "./stored-document.js";

const ROOT = "WebsiteConfiguration";
const BLANK = xml(ROOT, xml("IndexDocument", leaf("Suffix", "index.html")));
const KEPT = "Snapshot and FallbackDocument stay if left out. An empty element removes them.";

/** @type {import("./stored-document.js").DocumentKind} */
export const WEBSITE = {
  title: "Website",
  noun: "website configuration",
  description: "Serves the bucket's public objects as a static site.",
  subresource: "website",
  absentCode: "NoSuchWebsiteConfiguration",
  operations: { get: "GetBucketWebsite", put: "PutBucketWebsite", remove: "DeleteBucketWebsite" },
  ...XML_FORMAT,
};

/** @param {import("../bucket-settings.js").SettingsPage} page */
export function websiteCard(page) {
  const { name: bucket, may, signal } = page;
  const stored = storedDocument(bucket, WEBSITE, signal);
  const [state, failure] = [h("div"), h("div", { class: "slot" })];
  const summary = h("div", { class: "stack" });
  const onStored = (text) => showingFailure(failure, () => show(text));
  const editor = textEditor(page, WEBSITE, { onChange() {}, onStored });
  const change = button("Configure", { onclick: () => attempt(change, failure, edit) });
  const refresh = () => showingFailure(failure, () => editor.refresh());
  let requests = 0;
  let isPublic = false;

  async function show(text) {
    const request = ++requests;
    if (!text) {
      isPublic = false;
      fill(state, badge("Off"));
      fill(summary, h("p", { class: "muted" }, "This bucket has no website."));
      return;
    }
    const query = { website: "", "x-status": "" };
    const status = await (await s3("GET", { bucket, query, signal })).json();
    if (request !== requests) return;
    isPublic = status.is_public;
    fill(state, isPublic ? badge("Public", "ok") : badge("Not public", "warning"));
    fill(
      summary,
      h("p", {}, visible(describe(parseXml(text)))),
      status.url && copyField("Address", status.url),
      status.problems.map(problemNotice),
    );
  }

  async function edit() {
    const text = await stored.read();
    const { snapshots } = await listSnapshots(bucket, signal).catch((error) => {
      if (error.status !== 403) throw error;
      return { snapshots: [] };
    });
    const { content, read } = form(parseXml(text || BLANK), snapshots);
    async function submit() {
      if ((await stored.read()) !== text) {
        throw new Error("Another client has changed the website. Cancel to see how.");
      }
      const changed = read();
      if (isPublic && changed) await checkFrontPage(bucket, parseXml(changed), signal);
      await stored.write(changed);
    }
    const dialog = { title: "Website", kind: "wide", content, submitLabel: "Save", submit };
    formDialog(dialog).then(refresh);
  }

  const body = section(async () => {
    await editor.refresh();
    const label = h("summary", {}, "Edit as XML, with routing rules");
    const hint = h("p", { class: "hint" }, KEPT);
    const raw = h("details", { class: "raw" }, label, editor.element, hint);
    return [summary, h("div", {}, may.guard(change, WEBSITE.operations.put)), failure, raw];
  });
  const { title, description } = WEBSITE;
  return { element: card({ title, description, actions: state }, body), refresh };
}

/** Refuses a switch to a snapshot that would take a working website down. */
async function checkFrontPage(bucket, site, signal) {
  const pin = textAt(site, "Snapshot");
  const rules = [...site.querySelectorAll("RoutingRule")];
  const redirectsEverything = rules.some((rule) => !textAt(rule, "Condition").trim());
  if (!pin || redirectsEverything) return;
  const index = textAt(site, "Suffix");
  const fallback = textAt(site, "FallbackDocument > Key");
  for (const key of new Set([index, fallback, fallback.replace(/^\/+/, "")].filter(Boolean))) {
    const listing = await listSnapshots(bucket, signal, key).catch((error) => {
      if (error.status !== 403) throw error;
    });
    if (!listing || listing.snapshots.some(({ name }) => name === pin)) return;
  }
  throw new Error(`The snapshot ${pin} has no “${index}”. Upload it, and take a new snapshot.`);
}

function problemNotice({ message, command }) {
  const advice = command.length > 0 ? [": ", h("code", {}, `sos ${command.join(" ")}`)] : ["."];
  return notice("warning", message[0].toUpperCase() + message.slice(1), ...advice);
}

function redirectOf(site) {
  const parts = ["Protocol", "HostName"].map((tag) => textAt(site, `RedirectAllRequestsTo ${tag}`));
  return parts.filter(Boolean).join("://");
}

function describe(site) {
  if (redirectOf(site)) return `Redirects all requests to ${redirectOf(site)}.`;
  const pin = textAt(site, "Snapshot");
  return pin ? `Pinned to the snapshot ${pin}.` : "Serves the live objects.";
}

function form(site, snapshots) {
  const modes = [["pages", "Serve objects"], ["redirect", "Redirect all requests"], ["off", "Off"]];
  const current = redirectOf(site) ? "redirect" : "pages";
  const mode = select(modes, { value: current, onchange: showMode });
  const index = textInput({ required: true, value: textAt(site, "Suffix") || "index.html" });
  const error = textInput({ value: textAt(site, "ErrorDocument > Key") });
  const fallback = textInput({ value: textAt(site, "FallbackDocument > Key") });
  const target = textInput({ required: true, value: redirectOf(site) });
  // A snapshot that has the name of a missing one is a different choice.
  const pin = textAt(site, "Snapshot") + (textAt(site, "SnapshotMissing") && " (missing)");
  const names = [...new Set(["", pin, ...snapshots.map(({ name }) => name)])];
  const value = pin || (snapshots.find(({ release }) => release === "kept")?.name ?? "");
  const source = select(names.map((name) => [name, name || "Live objects"]), { value });
  const content = [
    field("Mode", mode, "Redirecting or turning off removes the page settings and routing rules."),
    columns(
      field("Content", source, "A snapshot appears on all nodes at once."),
      field("Index document", index, "The page of each folder."),
    ),
    columns(
      field("Error page", error, "Optional. Sent with the error's status."),
      field("Fallback page", fallback, "For single-page applications: status 200."),
    ),
    field("Redirect to", target, "A host, such as https://example.com."),
  ];

  function showMode() {
    for (const each of [source, index, error, fallback]) showField(each, mode.value === "pages");
    showField(target, mode.value === "redirect");
  }

  function read() {
    if (mode.value === "off") return "";
    if (mode.value === "redirect") {
      const [, protocol = null, host] = target.value.trim().match(/^(?:(\w+):\/\/)?(.*?)\/?$/);
      const parts = [leaf("HostName", host), leaf("Protocol", protocol)];
      return xml(ROOT, xml("RedirectAllRequestsTo", parts));
    }
    return xml(
      ROOT,
      xml("IndexDocument", leaf("Suffix", index.value.replace(/^\/+/, ""))),
      branch("ErrorDocument", leaf("Key", error.value || null)),
      xml("FallbackDocument", leaf("Key", fallback.value || null)),
      [...site.querySelectorAll("RoutingRules")].map((rules) => indentXml(rules)),
      leaf("Snapshot", source.value === pin ? null : source.value), // Sending it needs more rights.
    );
  }

  showMode();
  return { content, read };
}
