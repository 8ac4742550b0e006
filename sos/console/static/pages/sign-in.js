/** The sign-in page. The secret key goes to the node once and is not kept in the browser. */

import { api } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { startSingleSignOn } from "../lib/single-sign-on.js";
import { button, field, notice } from "../lib/ui.js";
import { brand, themeButton } from "../shell.js";
import { attempt, withCode } from "./shared/widgets.js";

const PLAIN_HTTP =
  "This connection is not encrypted. Others on the network can read your secret key.";
const FIRST_KEY = "First time here? The file `root-keys` in the node's data directory has a key.";

export function signInPage({ canSignIn, message, failure, onSignedIn }) {
  document.title = "Sign in · SOS";
  return h(
    "main",
    { class: "sign-in" },
    themeButton(),
    brand(),
    h(
      "div",
      { class: "card stack" },
      h("h1", {}, "Sign in"),
      message && notice("info", message),
      canSignIn && !isSecureContext && notice("warning", PLAIN_HTTP),
      canSignIn ? [providerButtons(failure), signInForm(onSignedIn)] : insecureNotice(),
    ),
    h("p", { class: "hint" }, "Any access key works. You can do exactly what that key can."),
  );
}

/** One button for each issuer with sign-in. `failure` says why the last attempt has failed. */
function providerButtons(failure) {
  const problem = h("div", { class: "slot" }, failure && notice("danger", failure));
  const buttons = h("div", { class: "slot stack providers" });
  const providerButton = ({ id, name }) => {
    const onclick = () => attempt(control, problem, () => startSingleSignOn(id));
    const control = button(`Continue with ${name}`, { onclick });
    return control;
  };
  const show = ({ providers }) => {
    const divider = h("p", { class: "hint divider" }, "or use an access key");
    if (providers.length > 0) fill(buttons, providers.map(providerButton), divider);
  };
  const warn = (error) =>
    fill(buttons, notice("warning", `Single sign-on is unavailable. ${error.message}`));
  api("GET", "sso").then(show, warn);
  return [problem, buttons];
}

function signInForm(onSignedIn) {
  const common = { required: true, class: "mono", spellcheck: "false", autocapitalize: "off" };
  const accessKey = h("input", { ...common, autocomplete: "username" });
  const secretKey = h("input", { ...common, type: "password", autocomplete: "current-password" });
  const failure = h("div", { class: "slot" });
  const submit = button("Sign in", { kind: "primary", type: "submit" });

  async function onsubmit(event) {
    event.preventDefault();
    if (submit.ariaBusy) return;
    submit.ariaBusy = "true";
    try {
      const body = { access_key: accessKey.value.trim(), secret_key: secretKey.value };
      await api("POST", "session", { body });
      onSignedIn();
    } catch (error) {
      fill(failure, notice("danger", error.message));
      secretKey.select();
    } finally {
      submit.ariaBusy = null;
    }
  }

  const fields = [field("Access key", accessKey), field("Secret key", secretKey)];
  const hint = h("p", { class: "hint" }, withCode(FIRST_KEY));
  return h("form", { class: "stack", onsubmit }, fields, failure, submit, hint);
}

function insecureNotice() {
  const port = location.port || 80;
  return [
    notice("warning", "Signing in needs HTTPS or loopback, so that your secret key stays private."),
    h("p", {}, withCode("Start the node with `--https true`, and it generates a certificate.")),
    h("p", {}, "Or use an HTTPS proxy that the node trusts, or open a tunnel:"),
    h("pre", {}, `ssh -L ${port}:localhost:${port} ${location.hostname}`),
    h("p", {}, "Then open ", h("code", {}, `http://localhost:${port}/console/`), "."),
    h("p", {}, withCode("On a trusted network, `--console-http true` allows plain HTTP.")),
  ];
}
