/** The addresses of an object: its permanent ones, and presigned links. */

import { api, session } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { formatTime } from "../lib/format.js";
import { permissions } from "../lib/permissions.js";
import { objectHref } from "../lib/router.js";
import { copyField, errorState, field, notice } from "../lib/ui.js";
import { nameOf } from "./keys.js";

const LIFETIMES_S = { "15 minutes": 900, "1 hour": 3600, "1 day": 86400, "7 days": 604800 };

export async function linksTab({ bucket, key }) {
  const anyone = await permissions({ bucket, key, isAnonymous: true }, ["GetObject"]);
  const isPublic = !anyone.reason("GetObject");
  const segments = key.split("/").map(encodeURIComponent);
  // Clients would resolve the segments "." and "..".
  const path = segments.join(segments.some((segment) => /^\.\.?$/.test(segment)) ? "%2F" : "/");
  const access = isPublic
    ? "Anyone can download the object with this URL."
    : "The object is not public. Use Share for a link that works without a key.";
  const reach = session.is_endpoint_local && " The URL works only on the node's own machine.";
  const label = isPublic ? "Public URL" : "URL";
  const url = copyField(label, `${session.s3_endpoint}/${bucket}/${path}`);
  url.append(h("p", { class: "hint" }, access, reach));
  return [
    url,
    copyField("S3 URI", `s3://${bucket}/${key}`),
    copyField("Console link", new URL(objectHref(bucket, key), location.href).href),
  ];
}

/** @param {{bucket: string, key: string, versionId?: string}} object */
export function share({ bucket, key, versionId }) {
  const option = ([label, value]) => h("option", { value }, label);
  const options = Object.entries(LIFETIMES_S).map(option);
  const lifetime = h("select", { value: LIFETIMES_S["1 hour"], onchange: sign }, options);
  const result = h("div", { class: "stack" });
  let request = new AbortController();

  async function sign() {
    request.abort();
    request = new AbortController();
    // The previous link must not be copied under the new lifetime.
    result.inert = true;
    const body = { bucket, key, version_id: versionId, expires_s: Number(lifetime.value) };
    try {
      const link = await api("POST", "presign", { body, signal: request.signal });
      const terms =
        `Anyone with the link can download the object until ${formatTime(link.expires_at)}. ` +
        "The link stops working earlier if you lose access to the object.";
      const shortened =
        link.is_shortened && notice("info", "The link ends sooner, when your credentials expire.");
      const warning = link.warning && notice("warning", link.warning);
      const hint = h("p", { class: "hint" }, terms);
      fill(result, copyField("Link", link.url), hint, shortened, warning);
    } catch (error) {
      if (error.name === "AbortError") return;
      fill(result, errorState(error, sign));
    }
    result.inert = false;
  }

  openDialog({ title: `Share ${nameOf(key)}`, content: [field("Expires in", lifetime), result] });
  sign();
}
