/** Shows what users, groups, roles and keys may do. The node evaluates their policies. */

import { admin } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import * as ops from "../../lib/operations.js";
import { badge } from "../../lib/ui.js";

const NAMES_MAX = 20; // in one request, as in sos/admin/console_messages.py

export function rightsView({ lines, policies, can_destroy_history: canDestroy }) {
  return h(
    "div",
    { class: "two-lines rights" },
    lines.map((line) => h("div", {}, visible(line))),
    policies.length > 0 && h("span", { class: "hint" }, `Policies: ${policies.join(", ")}`),
    canDestroy && h("div", {}, badge("Can destroy history", "warning")),
  );
}

/**
 * Returns a function that gives an element for a name, which fills itself. The rows that are drawn
 * together share requests, and each name is asked for once. `onNote` gets the sentence on public buckets.
 */
export function rightsCells(kind, account, onNote) {
  const answers = new Map();
  let unsent = [];
  /** @type {Promise<any>} */
  let latest = Promise.resolve();

  function ask(name) {
    if (unsent.length === 0 || unsent.length === NAMES_MAX) {
      const batch = [];
      const send = () => admin(ops.SHOW_RIGHTS, { body: { kind, account, names: batch.splice(0) } });
      unsent = batch;
      latest = latest.then(send, send);
    }
    unsent.push(name);
    return latest.then(({ rights, note }) => {
      onNote?.(note);
      return Object.hasOwn(rights, name) && rights[name];
    });
  }

  return (name) => {
    if (!answers.has(name)) answers.set(name, ask(name));
    const element = h("div", {}, h("span", { class: "muted" }, "…"));
    answers.get(name).then(
      (rights) => fill(element, rights ? rightsView(rights) : "No longer exists"),
      (error) => fill(element, `Unknown: ${error.message}`),
    );
    return element;
  };
}

/** The rights of one identity, followed by the sentence on public buckets. */
export function rightsWithNote(kind, account, name) {
  const note = h("div", { class: "hint" });
  return h("div", {}, rightsCells(kind, account, (text) => fill(note, text))(name), note);
}
