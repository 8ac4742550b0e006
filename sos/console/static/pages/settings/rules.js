/**
 * The card that lists the rules of an XML document, and edits one rule at a time in a form.
 * The other rules never pass through a form: they are copied from the stored document.
 */

import { formDialog } from "../../lib/dialog.js";
import { fill, h, keepingFocus } from "../../lib/dom.js";
import { visible } from "../../lib/format.js";
import { xml } from "../../lib/s3.js";
import { toast } from "../../lib/toast.js";
import { badge, button, card, iconButton, notice } from "../../lib/ui.js";
import { attempt, showingFailure } from "../shared/widgets.js";
import { textEditor } from "./editor.js";
import { indentXml, parseXml } from "./formats.js";
import { section } from "./section.js";
import { storedDocument } from "./stored-document.js";

/**
 * @typedef {object} Rules
 * @property {string[]} parents The elements around the rules, from the root inwards.
 * @property {string} item What the user calls one rule.
 * @property {string} none What applies without any rule.
 * @property {string} blank The XML from which a new rule starts.
 * @property {(rule: Element) => {name: string, lines: string[], isDisabled?: boolean}} describe
 * @property {(rule: Element, signal: AbortSignal) => Form | Promise<Form>} form
 */
/** @typedef {{content: any, read: () => string}} Form `read` returns the rule's XML, or throws. */
/** @typedef {import("./stored-document.js").DocumentKind & Rules} RulesKind */

// These only group the conditions of a rule, so their presence does not change its meaning.
const GROUPING = ["Filter", "And"];

/**
 * @param {import("../bucket-settings.js").SettingsPage} page
 * @param {RulesKind} kind
 */
export function rulesCard(page, kind, onChange = async () => {}) {
  const { may, signal } = page;
  const { item, operations } = kind;
  const stored = storedDocument(page.name, kind, signal);
  const [list, failure] = [h("div"), h("div", { class: "slot" })];
  const editor = textEditor(page, kind, { onChange, onStored: show });
  const raw = h("details", { class: "raw" }, h("summary", {}, "Edit as XML"), editor.element);
  const opensForm = (rule) => (event) => attempt(event.currentTarget, failure, () => edit(rule));
  const add = button(`Add ${item}`, { icon: "plus", onclick: opensForm(null) });

  function show(text) {
    const rules = rulesOf(kind, text);
    const rows = rules.map((rule) => row(rule, rules.length === 1));
    const none = h("p", { class: "muted" }, kind.none);
    keepingFocus(list, () => fill(list, rows.length ? h("ul", { class: "rules" }, rows) : none));
  }

  function row(rule, isLast) {
    const name = visible(kind.describe(rule).name);
    const change = iconButton("edit", `Edit ${name}`, { onclick: opensForm(rule) });
    const remove = iconButton("trash", `Delete ${name}`, { onclick: () => confirmDeletion(rule) });
    may.guard(change, operations.put);
    may.guard(remove, isLast ? operations.remove : operations.put);
    return h("li", {}, summary(kind.describe(rule)), change, remove);
  }

  /** Reads the document again, so that rules which another client has added meanwhile stay. */
  async function replace(old, replacements) {
    const rules = rulesOf(kind, await stored.read()).map((rule) => indentXml(rule));
    const index = old ? rules.indexOf(indentXml(old)) : rules.length;
    if (index < 0) {
      throw new Error(`Another client has changed or deleted this ${item}. Cancel to see how.`);
    }
    rules.splice(index, 1, ...replacements);
    const text = kind.parents.reduceRight((inner, name) => xml(name, inner), rules.join(""));
    await stored.write(rules.length > 0 ? text : "");
    await refresh();
    toast(`${replacements.length > 0 ? "Saved" : "Deleted"} the ${item}.`);
  }

  function refresh() {
    return showingFailure(failure, () => Promise.all([editor.refresh(), onChange()]));
  }

  async function open(dialog) {
    if (!(await formDialog(dialog))) await refresh();
    if (document.activeElement === document.body) add.focus();
  }

  async function edit(rule) {
    const form = await kind.form(rule ?? parseXml(kind.blank), signal);
    if (rule && !reproduces(form, rule)) {
      fill(failure, notice("info", `The form cannot show all of this ${item}. Edit it as XML.`));
      raw.open = true;
      editor.select(indentXml(rule, "  ".repeat(kind.parents.length)));
      return;
    }
    open({
      title: `${kind.title}: ${rule ? "edit" : "add"} ${item}`,
      kind: "wide",
      content: form.content,
      submitLabel: "Save",
      submit: () => replace(rule, [form.read()]),
    });
  }

  function confirmDeletion(rule) {
    open({
      title: `Delete this ${item}?`,
      content: summary(kind.describe(rule)),
      submitLabel: "Delete",
      isDanger: true,
      submit: () => replace(rule, []),
    });
  }

  const body = section(async () => {
    await editor.refresh();
    return [list, h("div", {}, may.guard(add, operations.put)), failure, raw];
  });
  return card({ title: kind.title, description: kind.description, actions: editor.state }, body);
}

function rulesOf(kind, text) {
  if (!text) return [];
  return [...parseXml(text).querySelectorAll(`${kind.parents.join(" > ")} > *`)];
}

function summary({ name, lines, isDisabled = false }) {
  return h(
    "div",
    { class: "two-lines" },
    h("div", { class: "row" }, h("b", {}, visible(name)), isDisabled && badge("Disabled")),
    lines.map((line) => h("span", { class: "muted" }, visible(line))),
  );
}

/** Whether saving the untouched form would keep every value of the rule. */
function reproduces(form, rule) {
  const canonical = (element) => JSON.stringify(valuesOf(element).sort());
  try {
    return canonical(parseXml(form.read())) === canonical(rule);
  } catch {
    return false; // The form refuses a combination that the server accepted.
  }
}

/** Lists each value with its path. An empty prefix is the same as none. */
function valuesOf(element, path = "") {
  const { localName: name, textContent: text } = element;
  const inner = (parent) => [...element.children].flatMap((child) => valuesOf(child, parent));
  if (GROUPING.includes(name)) return inner(path);
  if (element.children.length > 0) return inner(`${path}/${name}`);
  return name === "Prefix" && !text ? [] : [`${path}/${name}=${text}`];
}
