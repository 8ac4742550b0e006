/** Builds and updates DOM nodes. Strings always become text nodes, never markup. */

const PROPERTIES = new Set(["value", "checked", "indeterminate"]);

/**
 * Creates an HTML element: `h("a", {class: "button", href, onclick}, "Text", child)`.
 * Attributes and children that are null, undefined or false are left out; arrays are flattened.
 * The Content-Security-Policy forbids the style attribute: set `element.style.x` instead.
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/** Creates an SVG element, like `h`. */
export function svg(tag, attributes = {}, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** Replaces the children of `element`, with the same rules as `h`. */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter(isPresent));
  return element;
}

let lastId = 0;

/** Returns an element id that is unique in this document. */
export function uniqueId() {
  return `id-${++lastId}`;
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false;
}

function build(element, attributes, children) {
  fill(element, children);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (!isPresent(value)) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (PROPERTIES.has(name)) element[name] = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  return element;
}

/** Returns a function that calls `action` after `delayMs`, once for all calls in that time. */
export function throttled(action, delayMs) {
  let timer = null;
  return () => {
    timer ??= setTimeout(() => {
      timer = null;
      action();
    }, delayMs);
  };
}

/** Calls `redraw`, then gives the focus back to the control with the same label, if any had it. */
export function keepingFocus(container, redraw) {
  const labelOf = (element) => element.ariaLabel ?? element.textContent;
  const label = container.contains(document.activeElement) && labelOf(document.activeElement);
  redraw();
  if (!label) return;
  const controls = [...container.querySelectorAll("a, button, input")];
  const successor = controls.find((control) => labelOf(control) === label) ?? controls[0];
  successor?.focus({ preventScroll: true });
}
