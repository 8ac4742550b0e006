/** The buttons that save a new key as a file. The browser builds the file itself. */

import { session } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { button } from "../../lib/ui.js";
import { ENV_FILE, envFile, profileFile } from "../connect/snippets.js";
import { withCode } from "../shared/widgets.js";

const RELEASE_MS = 10000; // Some browsers read the file only after the click has returned.
const USAGE =
  `Load the first file with \`. ./${ENV_FILE}\`. Or append the second to \`~/.aws/credentials\`, ` +
  "in place of any earlier `[sos]`, and use `aws --profile sos`.";

export function credentialDownloads(pair) {
  const site = { endpoint: session.s3_endpoint, region: session.region };
  const offer = (label, name, text) =>
    button(label, { icon: "download", onclick: () => save(name, text) });
  const buttons = [
    offer(`Download ${ENV_FILE}`, ENV_FILE, envFile(pair, site)),
    offer("Download AWS profile", "sos-credentials.ini", profileFile(pair, site)),
  ];
  return [h("div", { class: "row" }, buttons), h("p", { class: "hint" }, withCode(USAGE))];
}

function save(name, text) {
  const href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), RELEASE_MS);
}
