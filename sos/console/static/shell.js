/** The frame around every page: navigation, theme switch and sign-out. */

import { ADMIN, administers, ownsKeys } from "./lib/administration.js";
import { session } from "./lib/api.js";
import { h } from "./lib/dom.js";
import { icon } from "./lib/icons.js";
import { iconButton } from "./lib/ui.js";
import { uploadPanel } from "./uploads/panel.js";

const SECTIONS = [
  { name: "overview", label: "Overview", icon: "chart", isShown: maySeeCluster },
  { name: "buckets", label: "Buckets", icon: "bucket" },
  { name: "connect", label: "Connect", icon: "globe" },
  { name: "my-keys", label: "My keys", icon: "lock", isShown: ownsKeys },
  { name: "users", label: "Users", icon: "user", isShown: () => administers(ADMIN.identities) },
  { name: "keys", label: "Keys", icon: "key", isShown: () => administers(ADMIN.identities) },
  { name: "webhooks", label: "Webhooks", icon: "link", isShown: () => administers(ADMIN.buckets) },
  { name: "mirrors", label: "Mirrors", icon: "copy", isShown: () => administers(ADMIN.mirrors) },
];

function maySeeCluster() {
  return Boolean(session.is_root || session.may_see_cluster);
}

export function brand() {
  const logo = h("img", { src: "logo.svg", alt: "", width: 28, height: 28 });
  return h("div", { class: "brand" }, logo, h("b", {}, "SOS"), h("span", {}, "Console"));
}

/** Returns the button that switches between light and dark. */
export function themeButton() {
  const control = iconButton("moon", "Switch theme", { onclick: switchTheme });
  control.classList.add("theme-switch");
  control.append(icon("sun"));
  return control;
}

/** Switching back to the system's theme forgets the choice, so the console follows it again. */
function switchTheme() {
  const { dataset } = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const theme = (dataset.theme ?? system) === "dark" ? "light" : "dark";
  if (theme === system) delete dataset.theme;
  else dataset.theme = theme;
  try {
    if (dataset.theme) localStorage.setItem("theme", theme);
    else localStorage.removeItem("theme");
  } catch {
    // The browser blocks storage, so the choice lasts until the page is reloaded.
  }
}

function signedInAs() {
  const { access_key: accessKey, name, issuer, account } = session;
  const line = (tag, text, attributes) => h(tag, { title: text, ...attributes }, text);
  if (issuer) return [line("b", name), line("small", `Through ${issuer}`)];
  const role = Object.values(ADMIN).some(administers) ? "Administrator" : `User in account ${account}`;
  if (name) return [line("b", name), line("small", role)];
  const kind = session.is_root ? "Root key" : "Access key";
  return [line("span", accessKey, { class: "mono" }), line("small", kind)];
}

/** Returns the frame, with `main` as its content area. */
export function shell(main, signOut) {
  const link = (section) =>
    h("a", { href: `#/${section.name}` }, icon(section.icon), section.label);
  const isShown = (section) => section.isShown?.() ?? true;
  const links = SECTIONS.filter(isShown).map(link);
  const identity = h(
    "div",
    { class: "identity" },
    signedInAs(),
    h("small", {}, `Node ${session.node} · SOS ${session.version}`),
  );
  const leave = iconButton("sign-out", "Sign out", { onclick: signOut });
  return h(
    "div",
    { class: "shell" },
    h("button", { class: "skip button", onclick: () => main.focus() }, "Skip to content"),
    h(
      "header",
      { class: "sidebar" },
      brand(),
      h("nav", { "aria-label": "Main" }, links),
      h("div", { class: "account" }, identity, h("div", { class: "row" }, themeButton(), leave)),
    ),
    main,
    uploadPanel,
  );
}

/** Marks the navigation link of the current section. */
export function markSection(name) {
  for (const link of document.querySelectorAll(".sidebar nav a")) {
    link.ariaCurrent = link.hash === `#/${name}` ? "page" : null;
  }
}
