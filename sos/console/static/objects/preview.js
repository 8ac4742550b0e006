/** Previews that never run stored content: SVG only as an image, and HTML only as text. */

import { encodeQuery } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { formatBytes } from "../lib/format.js";
import { s3, s3Url } from "../lib/s3.js";
import { emptyState } from "../lib/ui.js";
import { kindOf, mediaTypeOf, nameOf } from "./keys.js";
import { CUSTOMER_KEY_NEEDED, headUnlessSseC, target } from "./object.js";

const TEXT_BYTES_MAX = 256 * 1024;
const IMAGE_BYTES_MAX = 32 * 1024 * 1024;

export async function previewTab(object) {
  const found = await headUnlessSseC(object);
  if (!found) return emptyState("file", "No preview", CUSTOMER_KEY_NEEDED);
  const { size, headers } = found;
  const kind = kindOf(object.key, headers["content-type"]);
  const { bucket, key, versionId } = object;
  const url = `api/preview?${encodeQuery({ bucket, key, version_id: versionId })}`;
  if (size === 0) return emptyState("file", "This object is empty");
  if (/gzip|br|zstd|deflate/.test(headers["content-encoding"] ?? "")) {
    return noPreview("The object is compressed.");
  }
  if (kind === "pdf") return pdf(object, `${url}#navpanes=0`);
  if (kind === "audio" || kind === "video") return player(kind, object, headers["content-type"]);
  if (kind !== "image") return text(object, size);
  if (size > IMAGE_BYTES_MAX) return noPreview("The image is too large to show here.");
  return image(object, url);
}

function noPreview(reason) {
  return emptyState("file", "No preview", `${reason} Download the object to open it.`);
}

async function pdf(object, src) {
  if (navigator.pdfViewerEnabled === false) return noPreview("This browser has no PDF viewer.");
  // A frame does not report that its request has failed.
  const start = await s3("GET", { ...target(object), headers: { Range: "bytes=0-4" } });
  if ((await start.text()) !== "%PDF-") return noPreview("The content is not a PDF.");
  return h("iframe", { class: "preview-pdf", title: `Preview of ${nameOf(object.key)}`, src });
}

function image(object, src) {
  const onerror = () => frame.replaceWith(noPreview("The browser cannot show this image."));
  const picture = h("img", { alt: `Preview of ${nameOf(object.key)}`, onerror, src });
  const frame = h("div", { class: "preview-image" }, picture);
  return frame;
}

/** The player requests ranges, so it starts and seeks without loading the whole object. */
function player(kind, object, contentType) {
  const element = h(kind, {
    class: "preview-media",
    "aria-label": `Preview of ${nameOf(object.key)}`,
    controls: true,
    preload: "metadata",
    onerror: () => element.replaceWith(noPreview(`The browser cannot play this ${kind}.`)),
    src: s3Url(target(object, { "response-content-type": mediaTypeOf(object.key, contentType) })),
  });
  return element;
}

async function text(object, size) {
  const headers = { Range: `bytes=0-${TEXT_BYTES_MAX - 1}` };
  const bytes = await (await s3("GET", { ...target(object), headers })).arrayBuffer();
  // In stream mode, the decoder leaves out a character that the range has cut in two.
  const content = new TextDecoder().decode(bytes, { stream: size > TEXT_BYTES_MAX });
  const invalid = content.match(/\ufffd/g)?.length ?? 0;
  if (content.includes("\0") || invalid > content.length / 10) {
    return noPreview("This is not an image, a PDF, audio, video or text.");
  }
  const extent = `Showing the first ${formatBytes(TEXT_BYTES_MAX)} of ${formatBytes(size)}.`;
  return [
    size > TEXT_BYTES_MAX && h("p", { class: "hint" }, extent),
    h("pre", { class: "preview-text" }, content),
  ];
}
