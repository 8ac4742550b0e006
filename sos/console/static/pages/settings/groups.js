/** Lays out the cards of the settings page in titled groups, below a bar that jumps to each. */

import { h } from "../../lib/dom.js";
import { button } from "../../lib/ui.js";

const GROUPS_WITHOUT_BAR_MAX = 2;

/**
 * `groups` maps a title to rows of cards. Falsy cards, and groups without a card, are left out.
 * @param {Record<string, any[][]>} groups
 */
export function cardGroups(groups) {
  const shown = Object.entries(groups)
    .filter(([, rows]) => rows.flat().some(Boolean))
    .map(([title, rows]) => group(title, rows));
  const bar = h("nav", { class: "row", "aria-label": "Groups of settings" }, shown.map(jumpButton));
  return [shown.length > GROUPS_WITHOUT_BAR_MAX && bar, shown.map(({ element }) => element)];
}

function group(title, rows) {
  const heading = h("h2", { class: "group-title", tabindex: "-1" }, title);
  const grids = rows.map((cards) => h("div", { class: "grid card-row slot" }, cards));
  return { title, heading, element: h("div", { class: "stack" }, heading, grids) };
}

function jumpButton({ title, heading }) {
  return button(title, { kind: "small", onclick: () => jump(heading) });
}

/** Scrolls to the group with this title, if `container` has one. */
export function jumpToGroup(container, title) {
  const headings = [...container.querySelectorAll(".group-title")];
  const heading = headings.find((each) => each.textContent === title);
  if (heading) jump(heading);
}

function jump(heading) {
  heading.focus({ preventScroll: true });
  heading.scrollIntoView();
}
