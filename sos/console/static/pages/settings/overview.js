/** Every setting of a bucket in words, and who has access, as `sos bucket show` prints them. */

import { ADMIN, administers } from "../../lib/administration.js";
import { admin } from "../../lib/api.js";
import { openDialog } from "../../lib/dialog.js";
import { h } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { compareNames } from "../../lib/sorting.js";
import { button, card, facts } from "../../lib/ui.js";
import { Directory, KINDS } from "../identities/directory.js";
import { filteredTable } from "../shared/filtered-table.js";
import { withCode } from "../shared/widgets.js";
import { section } from "./section.js";

const UNLISTED =
  "A user's keys and sessions have at most that user's rights. Not listed: the ACLs of single " +
  "objects, and people whose sign-on claim names a policy.";

const capitalized = (text) => text[0].toUpperCase() + text.slice(1);

/** The cards load on request, so each view includes the changes made in the other cards. */
function reportCard(title, description, label, produce) {
  const onclick = () => openDialog({ title, content: section(produce), kind: "wide" });
  return card({ title, description, actions: button(label, { onclick }) });
}

export function summaryCard({ name, signal }) {
  async function produce() {
    const { settings } = await admin(ops.DESCRIBE_SETTINGS, { body: { name }, signal });
    const view = (lines) => lines.map((line) => h("div", {}, withCode(visible(line))));
    return facts(settings.map(({ label, lines }) => [capitalized(label), view(lines)]));
  }

  const description = "Every setting in one list, also those without a card.";
  return administers(ADMIN.buckets) && reportCard("Summary", description, "Show summary", produce);
}

export function whoCard({ name, signal }) {
  async function produce() {
    const rows = [];
    let after = "";
    do {
      const page = await admin(ops.LIST_ACCESS, { body: { name, after }, signal });
      rows.push(...page.access);
      after = page.next;
    } while (after);
    rows.sort((a, b) => compareNames(a.kind, b.kind) || compareNames(a.name, b.name));
    const columns = [
      { label: "Who", cell: whoCell },
      { label: "May", class: "wraps", cell: (row) => visible(row.may) },
    ];
    const searchText = (row) => Object.values(row).join(" ");
    return [filteredTable({ noun: "entries", columns, rows, searchText }), h("p", { class: "hint" }, UNLISTED)];
  }

  const description = "The users, groups, roles and keys with rights here.";
  return administers(ADMIN.identities) && reportCard("Who has access", description, "Show who", produce);
}

function whoCell({ kind, name, account, label }) {
  const target = KINDS.find(({ noun }) => noun === kind);
  const details = [label, account && account !== "root" && `account ${account}`].filter(Boolean);
  return h(
    "div",
    { class: "two-lines" },
    h("span", {}, `${capitalized(kind)} `, target ? new Directory(account).link(target, name) : visible(name)),
    details.length > 0 && h("span", { class: "hint" }, visible(details.join(", "))),
  );
}
