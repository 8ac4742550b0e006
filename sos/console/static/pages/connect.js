/** What a program needs to use this store: the endpoint, a key, the certificate and a snippet. */

import { ADMIN, adminDenial, administers, ownsKeys } from "../lib/administration.js";
import { session } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { disable } from "../lib/permissions.js";
import { s3 } from "../lib/s3.js";
import { button, card, copyField, field, notice, pageHeader } from "../lib/ui.js";
import { codeChoice } from "./connect/code.js";
import { CA_FILE, ENV_FILE, quote, SNIPPETS, TRUST_STEPS } from "./connect/snippets.js";
import { createKey } from "./keys/dialogs.js";
import { createOwnKey } from "./keys/own.js";
import { checkbox, textInput, withCode } from "./shared/widgets.js";

const LOCAL_ONLY =
  "This address works only on the node's own machine. For other machines, start the node with " +
  "`--s3 0.0.0.0:PORT`, and give the address that they use in `--s3-public-url`.";
const NO_TOKEN = "The snippets for mc and curl send no session token, so they need a permanent key.";
const TRUST =
  "This node has made its own certificate authority. Before you trust it, check that this " +
  "command prints the fingerprint that the node showed when it started:";
const INSTALL =
  "The snippets need only the file. To stop a browser's warning, install it as below, or import " +
  "it under Authorities in Firefox's certificate settings. It can vouch only for this node's " +
  "names, the names below them, and private networks.";

export function render(container, _params, signal) {
  fill(
    container,
    pageHeader("Connect", { description: "Use this store from any S3 client." }),
    endpointCard(),
    keyCard(),
    session.has_generated_ca && certificateCard(),
    clientCard(signal),
  );
}

function endpointCard() {
  const values = [copyField("S3 endpoint", session.s3_endpoint), copyField("Region", session.region)];
  return card(
    { title: "Address", description: "If a client asks, choose path-style addressing." },
    h("div", { class: "grid wide-columns" }, values),
    session.is_endpoint_local && notice("info", withCode(LOCAL_ONLY)),
  );
}

function keyCard() {
  const onclick = administers(ADMIN.identities) ? createKey : createOwnKey;
  const denial = ownsKeys() ? "" : adminDenial(ADMIN.identities);
  const actions = disable(button("Create key", { icon: "plus", kind: "primary", onclick }), denial);
  if (!denial) {
    const description = `Give each application its own key. Download ${ENV_FILE}, and load it:`;
    const load = `chmod 600 ${ENV_FILE} && . ./${ENV_FILE}`;
    return card({ title: "Key", description, actions }, h("pre", { tabindex: 0 }, load));
  }
  const description = "Programs can use the key with which you signed in.";
  const accessKey = quote(session.access_key);
  const load = `export AWS_ACCESS_KEY_ID=${accessKey}\nexport AWS_SECRET_ACCESS_KEY=YOUR_SECRET_KEY`;
  return card({ title: "Key", description, actions }, h("pre", { tabindex: 0 }, load));
}

function certificateCard() {
  const link = { icon: "download", href: "ca.crt", download: CA_FILE };
  return card(
    { title: "Certificate", actions: button(`Download ${CA_FILE}`, link) },
    h("p", {}, TRUST),
    h("pre", { tabindex: 0 }, `openssl x509 -in ${CA_FILE} -noout -fingerprint -sha256`),
    h("p", {}, INSTALL),
    codeChoice("Trust commands", Object.keys(TRUST_STEPS), (name) => TRUST_STEPS[name]).element,
  );
}

function clientCard(signal) {
  const folderIn = (bucket) => `${bucket}/${session.prefixes[0] ?? ""}`;
  const path = textInput({ class: "filter", placeholder: folderIn("my-bucket") });
  // A proxy in front of the S3 port has a certificate of its own.
  const [usesCa, caLabel] = checkbox(`Trust ${CA_FILE} in the working directory`);
  usesCa.checked = session.is_s3_certificate_generated;

  const snippet = codeChoice("Snippet", Object.keys(SNIPPETS), (name) => {
    const [bucket, ...folders] = (path.value.trimStart() || path.placeholder).split("/");
    const { s3_endpoint: endpoint, region } = session;
    const prefix = folders.join("/");
    return SNIPPETS[name]({ endpoint, region, bucket, prefix, hasCa: usesCa.checked });
  });
  for (const control of [path, usesCa]) control.addEventListener("input", snippet.redraw);
  firstBucket(signal).then((bucket) => {
    if (!bucket || signal.aborted) return;
    path.placeholder = folderIn(bucket);
    snippet.redraw();
  });
  return card(
    { title: "Client", description: "Each snippet lists objects, with the key in the environment." },
    field("Bucket and folder", path),
    session.is_s3_certificate_generated && caLabel,
    snippet.element,
    Boolean(session.issuer) && h("p", { class: "hint" }, NO_TOKEN),
  );
}

async function firstBucket(signal) {
  if (session.buckets.length > 0) return session.buckets[0];
  try {
    const listing = await s3("GET", { query: { "max-buckets": 1 }, signal });
    return (await listing.text()).match(/<Name>([^<]+)/)?.[1];
  } catch {
    return null; // The login may not list buckets, so the user types a name.
  }
}
