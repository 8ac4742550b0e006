/**
 * The text formats of the editors. `indent(text)` lays out a valid document. `merge(text, example)`
 * adds the example's rule unless the text has it, and returns null if the text cannot be read.
 */

import { escapeXml, xml } from "../../lib/s3.js";

export const JSON_FORMAT = { indent: indentJson, merge: mergeStatement };
export const XML_FORMAT = { indent: (text) => indentXml(parseXml(text)), merge: mergeRule };

function indentJson(text) {
  return text.includes("\n") ? text : JSON.stringify(JSON.parse(text), null, 2);
}

function mergeStatement(text, example) {
  let policy;
  try {
    policy = JSON.parse(text);
  } catch {
    return null;
  }
  if (policy?.constructor !== Object) return null;
  const statements = [policy.Statement ?? []].flat();
  const [added] = JSON.parse(example).Statement;
  if (statements.some((each) => JSON.stringify(each) === JSON.stringify(added))) return text;
  return JSON.stringify({ ...policy, Statement: [...statements, added] }, null, 2);
}

export function parseXml(text) {
  return new DOMParser().parseFromString(text.trim(), "application/xml").documentElement;
}

export function indentXml(element, indent = "") {
  const name = element.localName;
  if (element.children.length === 0) return indent + xml(name, escapeXml(element.textContent));
  const inner = [...element.children].map((child) => indentXml(child, `${indent}  `));
  return [`${indent}<${name}>`, ...inner, `${indent}</${name}>`].join("\n");
}

/** Returns the texts of the descendants that match a CSS selector. */
export function textsAt(element, selector) {
  return [...element.querySelectorAll(selector)].map((each) => each.textContent);
}

/** Returns the first of `textsAt`, or "". */
export function textAt(element, selector) {
  return element.querySelector(selector)?.textContent ?? "";
}

/** Returns an element that holds `value` as text, or "" if `value` is null. */
export function leaf(name, value) {
  return value === null ? "" : xml(name, escapeXml(value));
}

/** Returns an element around other elements, or "" if there are none. */
export function branch(name, ...elements) {
  return elements.some(Boolean) ? xml(name, elements) : "";
}

function mergeRule(text, example) {
  const root = parseXml(text);
  if (root.ownerDocument.querySelector("parsererror")) return null;
  const [added] = parseXml(example).children;
  if ([...root.children].some((rule) => effectOf(rule) === effectOf(added))) return text;
  const id = added.querySelector("ID");
  if (id) id.textContent = unusedId(root, id.textContent);
  root.append(added);
  return indentXml(root);
}

/** Returns a text that is equal for rules which differ only in their id and order of elements. */
function effectOf(rule) {
  const parts = [...rule.children].filter((child) => child.localName !== "ID");
  return parts.map((part) => indentXml(part)).sort().join("");
}

function unusedId(root, wanted) {
  const used = new Set([...root.querySelectorAll("ID")].map((id) => id.textContent));
  let id = wanted;
  for (let number = 2; used.has(id); number++) id = `${wanted}-${number}`;
  return id;
}
