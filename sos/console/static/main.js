/** Starts the console: shows the sign-in page, or the page that the address names. */

import { api, session, unreachableError } from "./lib/api.js";
import { closeDialogs, formDialog } from "./lib/dialog.js";
import { fill, h } from "./lib/dom.js";
import { focusSearchOnSlash } from "./lib/keyboard.js";
import { currentRoute } from "./lib/router.js";
import { finishSingleSignOn } from "./lib/single-sign-on.js";
import { toast } from "./lib/toast.js";
import { button, emptyState, errorState, loadingState } from "./lib/ui.js";
import { closeUndoToasts } from "./lib/undo-toast.js";
import { confirmLeaving, hasUnsavedEdits } from "./lib/unsaved.js";
import { signInPage } from "./pages/sign-in.js";
import { markSection, shell } from "./shell.js";
import { abortAbandoned } from "./uploads/multipart.js";
import { cancelAll, forget, isBusy } from "./uploads/queue.js";

const app = document.getElementById("app");
const main = h("main", { tabindex: -1 });
let pageLifetime = new AbortController();
let isAskingToLeave = false;

async function start() {
  fill(app, loadingState());
  try {
    Object.assign(session, await api("GET", "session"));
  } catch (error) {
    if (error.status !== 401) fill(app, errorState(error, start));
    else showSignIn({ canSignIn: error.details.can_sign_in !== false });
    return;
  }
  fill(app, shell(main, signOut));
  abortAbandoned();
  await showPage();
}

function leavePage() {
  pageLifetime.abort();
  pageLifetime = new AbortController();
  closeDialogs();
}

async function showPage() {
  if (!session.csrf_token) return;
  leavePage();
  const { signal } = pageLifetime;
  const route = currentRoute();
  const container = h("div", { class: "page stack" }, loadingState());
  fill(main, container);
  markSection(route?.section);
  main.focus({ preventScroll: true });
  window.scrollTo(0, 0);
  if (!route) {
    const home = button("Show buckets", { href: "#/buckets" });
    fill(container, emptyState("search", "Page not found", "This address has no page.", home));
    return;
  }
  const page = await import(`./pages/${route.page}.js`).catch(() => null);
  if (!page) {
    // The browser remembers a failed import until the document is reloaded.
    fill(container, errorState(unreachableError(), () => location.reload()));
    return;
  }
  try {
    if (!signal.aborted) await page.render(container, route.params, signal);
  } catch (error) {
    if (!signal.aborted) fill(container, errorState(error, showPage));
  }
}

/** The address has changed already, so it is restored if the user stays. */
async function followAddress({ oldURL }) {
  if (isAskingToLeave) return;
  if (hasUnsavedEdits()) {
    isAskingToLeave = true;
    const isLeaving = await confirmLeaving();
    isAskingToLeave = false;
    if (!isLeaving) {
      history.pushState(null, "", oldURL);
      return;
    }
  }
  await showPage();
}

function showSignIn(options) {
  closeUndoToasts();
  leavePage();
  for (const name of Object.keys(session)) delete session[name];
  fill(main);
  fill(app, signInPage({ canSignIn: true, onSignedIn: start, ...options }));
  app.querySelector("input")?.focus();
}

async function signOut() {
  if (hasUnsavedEdits() && !(await confirmLeaving())) return;
  if (isBusy() && !(await confirmCancellingUploads())) return;
  try {
    await api("DELETE", "session");
    forget();
    showSignIn();
  } catch (error) {
    if (error.status !== 401) toast(error.message, "danger");
  }
}

function confirmCancellingUploads() {
  return formDialog({
    title: "Sign out during an upload?",
    content: h("p", {}, "Signing out cancels the uploads that have not finished."),
    submitLabel: "Cancel uploads and sign out",
    isDanger: true,
    submit: cancelAll,
  });
}

// Without this, the browser would replace the console with a file that is dropped on it.
for (const type of ["dragover", "drop"]) {
  window.addEventListener(type, (event) => {
    if (event.dataTransfer?.types.includes("Files")) event.preventDefault();
  });
}
window.addEventListener("keydown", focusSearchOnSlash);
window.addEventListener("hashchange", followAddress);
window.addEventListener("session-ended", () => {
  // The queue must not continue with the key of whoever signs in next.
  cancelAll();
  showSignIn({ message: "Your login has ended. Sign in again to continue." });
});
fill(app, loadingState());
finishSingleSignOn().then(start, (error) => showSignIn({ failure: error.message }));
