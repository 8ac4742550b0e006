/** The lists of users, groups, roles and policies. The node searches and pages them. */

import { ADMIN, administers } from "../lib/administration.js";
import { fill, h, throttled } from "../lib/dom.js";
import { formatTime } from "../lib/format.js";
import { navigate } from "../lib/router.js";
import { button, emptyState, load, pageHeader } from "../lib/ui.js";
import { renderDetails, stateBadge } from "./identities/details.js";
import { create } from "./identities/dialogs.js";
import { Directory, KINDS, POLICY, USER } from "./identities/directory.js";
import { endSignOnButton } from "./identities/sessions.js";
import { pagedTable, TYPING_DELAY_MS } from "./identities/widgets.js";
import { listAccountNames } from "./shared/listing.js";
import { rightsCells } from "./shared/rights.js";
import { notAllowed, select, textInput } from "./shared/widgets.js";

export async function render(container, params, signal) {
  const kind = KINDS.find(({ path }) => path === params.kind);
  const directory = new Directory(params.account || "root");
  if (!administers(ADMIN.identities)) fill(container, pageHeader(kind.plural), notAllowed(ADMIN.identities));
  else if (params.name) await renderDetails(container, directory, kind, params.name);
  else await renderList(container, directory, kind, await listAccountNames(signal));
}

function renderList(container, directory, kind, accounts) {
  const label = "Name starts with";
  const oninput = throttled(refresh, TYPING_DELAY_MS);
  const search = textInput({ type: "search", placeholder: label, "aria-label": label, oninput });
  const results = h("div");

  function refresh() {
    // Each search gets its own element, so that a slow answer cannot replace a later one.
    const slot = h("div", { class: "stack" });
    fill(results, slot);
    return load(slot, () => listing(directory, kind, search.value.trim()));
  }

  const onclick = async () => (await create(directory, kind)) && refresh();
  const actions = [
    kind === USER && endSignOnButton(directory),
    button(`Create ${kind.noun}`, { icon: "plus", kind: "primary", onclick }),
  ];
  const tab = (other) =>
    h("a", { href: directory.href(other), "aria-current": other === kind && "page" }, other.plural);
  const tabs = h("nav", { class: "tabs", "aria-label": "Identities" }, KINDS.map(tab));
  const filters = accounts.length > 1 ? [search, switcher(directory, kind, accounts)] : [search];
  fill(
    container,
    h("div", {}, pageHeader(kind.plural, { description: kind.description, actions }), tabs),
    h("div", { class: "row spread" }, filters.map((one) => h("div", { class: "filter" }, one))),
    results,
  );
  return refresh();
}

function switcher(directory, kind, accounts) {
  const options = accounts.map((name) => [name, `Account: ${name}`]);
  const onchange = ({ target }) => navigate(new Directory(target.value).href(kind));
  return select(options, { "aria-label": "Account", value: directory.account, onchange });
}

function listing(directory, kind, prefix) {
  const name = (row) =>
    h("div", { class: "row" }, directory.link(kind, row[kind.nameField]), stateBadge(kind, row));
  const rightsOf = rightsCells(kind.noun, directory.account);
  const details =
    kind === POLICY
      ? [{ label: "Attached", class: "number", cell: (row) => row.AttachmentCount }]
      : [
          { label: "May", class: "wraps", cell: (row) => rightsOf(row[kind.nameField]) },
          { label: "Created", class: "optional", cell: (row) => formatTime(row.CreateDate) },
        ];
  const state = prefix
    ? emptyState("search", "No matches", `No ${kind.noun} starts with “${prefix}”.`)
    : emptyState("user", `No ${kind.path} yet`);
  return pagedTable({
    label: kind.plural,
    columns: [{ label: "Name", class: kind === POLICY ? "grow" : "wraps", cell: name }, ...details],
    fetchPage: (marker) => directory.list(kind, prefix, marker),
    empty: h("div", { class: "card" }, state),
  });
}
