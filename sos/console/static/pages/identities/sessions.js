/** The buttons that end one person's logins and temporary credentials. */

import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { toast } from "../../lib/toast.js";
import { button, field } from "../../lib/ui.js";
import { select, textInput } from "../shared/widgets.js";

const EFFECT = "Console logins and temporary credentials end at once, on every node.";

function endingDialog(title, content, end) {
  async function submit() {
    await end();
    toast("Any matching sessions have ended.");
  }
  return formDialog({ title, content, submitLabel: "End sessions", isDanger: true, submit });
}

export function endUserSessionsButton({ name, run }) {
  const text = `${EFFECT} Keys stay valid, so disable the user to prevent a new login.`;
  const onclick = () =>
    endingDialog(`End the sessions of ${name}?`, h("p", {}, text), () => run("EndUserSessions"));
  return button("End sessions", { icon: "sign-out", onclick });
}

/** People who use single sign-on have no page. The element stays empty without an issuer. */
export function endSignOnButton(directory) {
  const element = h("div", { class: "slot" });

  function offer({ OpenIDConnectProviderList: providers }) {
    const onclick = () => endSignOn(directory, providers);
    fill(element, providers.length > 0 && button("End a single sign-on", { icon: "sign-out", onclick }));
  }

  // The list of users reports a failure of the same route.
  directory.run("ListOpenIDConnectProviders").then(offer, () => {});
  return element;
}

function endSignOn(directory, providers) {
  const issuer = select(providers.map(({ Arn }) => [Arn, Arn.slice(Arn.indexOf("/") + 1)]));
  const person = textInput({ required: true });
  const content = [
    h("p", {}, `${EFFECT} The person can sign in again until the issuer disables them.`),
    field("Issuer", issuer),
    field("Person", person, "The e-mail address, user name or subject. SOS cannot check its spelling."),
  ];
  const end = () =>
    directory.run("EndSubjectSessions", {
      OpenIDConnectProviderArn: issuer.value,
      Subject: person.value.trim(),
    });
  return endingDialog("End a person's sessions", content, end);
}
