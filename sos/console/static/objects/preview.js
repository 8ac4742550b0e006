/** Previews that never run stored content: SVG only as an image, and HTML only as text. */

import { encodeQuery } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { s3, s3Url } from "../lib/s3.js";
import { button, emptyState } from "../lib/ui.js";
import { kindOf, mediaTypeOf, nameOf } from "./keys.js";
import { CUSTOMER_KEY_NEEDED, downloadLink, headUnlessSseC, target } from "./object.js";
import { textPreview } from "./text-preview.js";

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
  // Some clients store every file with a text type, so the name counts, too.
  if ([kind, kindOf(key)].includes("pdf") && (await startsAsPdf(object))) return pdf(object, url);
  if (kind === "pdf") return noPreview("The content is not a PDF.");
  if (kind === "audio" || kind === "video") return player(kind, object, headers["content-type"]);
  if (kind !== "image") {
    const text = await textPreview(object, size, headers["content-type"]);
    return text ?? noPreview("This is not an image, a PDF, audio, video or text.");
  }
  if (size > IMAGE_BYTES_MAX) return noPreview("The image is too large to show here.");
  return image(object, url);
}

function noPreview(reason) {
  return emptyState("file", "No preview", `${reason} Download the object to open it.`);
}

/** A frame does not report that its request has failed, so the content is checked first. */
async function startsAsPdf(object) {
  const start = await s3("GET", { ...target(object), headers: { Range: "bytes=0-4" } });
  return (await start.text()) === "%PDF-";
}

function pdf(object, url) {
  if (!navigator.pdfViewerEnabled) {
    const download = button("Download PDF", { icon: "download", ...downloadLink(object) });
    const text = "Download the file, and open it in a PDF app.";
    return emptyState("text", "This browser cannot show a PDF in the page", text, download);
  }
  const title = `Preview of ${nameOf(object.key)}`;
  return [
    // Some phones show only the first page in a frame.
    h("p", {}, h("a", { href: url, target: "_blank", rel: "noopener" }, "Open the PDF in a new tab")),
    h("iframe", { class: "preview-pdf", title, src: `${url}#navpanes=0` }),
  ];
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
