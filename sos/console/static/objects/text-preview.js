/** Shows the start of a text object, and CSV or TSV also as a table. */

import { fill, h } from "../lib/dom.js";
import { formatBytes, formatCount, plural, visible } from "../lib/format.js";
import { s3 } from "../lib/s3.js";
import { notice } from "../lib/ui.js";
import { checkbox, select } from "../pages/shared/widgets.js";
import { guessSeparator, parseCsv, SEPARATORS } from "./csv.js";
import { target } from "./object.js";

const TEXT_BYTES_MAX = 256 * 1024;
const ROWS_MAX = 500; // below the heading
const COLUMNS_MAX = 100;
const UNCLOSED = "A quote is never closed, so the last cell holds the rest of the file.";

/** Resolves to the preview, or to null if the content is not text. */
export async function textPreview(object, size, contentType = "") {
  const headers = { Range: `bytes=0-${TEXT_BYTES_MAX - 1}` };
  const bytes = await (await s3("GET", { ...target(object), headers })).arrayBuffer();
  const isCut = size > TEXT_BYTES_MAX;
  const decoded = decode(new Uint8Array(bytes), isCut);
  if (!decoded) return null;
  const extent = `Showing the first ${formatBytes(TEXT_BYTES_MAX)} of ${formatBytes(size)}.`;
  const raw = [isCut && hint(extent), h("pre", { class: "preview-text" }, decoded.text)];
  const separator = usualSeparator(object.key, contentType);
  return [
    decoded.isGuess && hint("The text is not UTF-8, so it is shown as Windows-1252."),
    separator ? tableOrText(decoded.text, separator, isCut, raw) : raw,
  ];
}

function hint(text) {
  return h("p", { class: "hint" }, text);
}

/** Decodes UTF-16 with a byte order mark, UTF-8, or else Windows-1252. Returns null for binary. */
function decode(bytes, isCut) {
  // In stream mode, the decoder leaves out a character that the range has cut in two.
  const read = (encoding) => new TextDecoder(encoding).decode(bytes, { stream: isCut });
  const marked = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.subarray(0, 2).join()];
  const text = read(marked ?? "utf-8");
  if (text.includes("\0")) return null;
  const invalidCount = text.match(/\ufffd/g)?.length ?? 0;
  const validCount = text.match(/[^\p{ASCII}\ufffd]/gu)?.length ?? 0;
  if (marked || invalidCount <= validCount) return { text, isGuess: false };
  const controlCount = bytes.filter((byte) => byte < 9 || (byte > 13 && byte < 26)).length;
  return controlCount > bytes.length / 100 ? null : { text: read("windows-1252"), isGuess: true };
}

/** Returns the separator that the name or type implies, or null if the object is not a table. */
function usualSeparator(key, contentType) {
  if (/\.tsv$/i.test(key) || /^text\/tab-separated-values/i.test(contentType)) return "\t";
  return /\.csv$/i.test(key) || /^(text|application)\/csv/i.test(contentType) ? "," : null;
}

function tableOrText(text, usual, isCut, raw) {
  const view = h("div", { class: "stack" });
  const options = Object.entries(SEPARATORS).map(([value, name]) => [value, `Separator: ${name}`]);
  const separator = select(options, { "aria-label": "Separator", value: guessSeparator(text, usual) });
  const [showsRaw, rawLabel] = checkbox("Show as text");
  const draw = () => {
    separator.disabled = showsRaw.checked;
    fill(view, showsRaw.checked ? raw : (csvTable(text, separator.value, isCut) ?? raw));
  };
  draw();
  return [h("div", { class: "row spread preview-options", onchange: draw }, separator, rawLabel), view];
}

/** Returns null if the text has no complete row with content. */
function csvTable(text, separator, isCut) {
  const { rows, hasMore, endsInQuote } = parseCsv(text, separator, ROWS_MAX + 1);
  if (isCut && !hasMore) rows.pop(); // The range may have cut this row.
  const hasContent = (row) => row.some(Boolean);
  const [heading, ...body] = rows.slice(rows.findIndex(hasContent), rows.findLastIndex(hasContent) + 1);
  if (!heading) return null;
  const width = Math.max(...rows.map((row) => row.length));
  const length = Math.min(width, COLUMNS_MAX);
  const line = (row, tag, attributes) => {
    const cell = (_, index) => h(tag, attributes, h("div", {}, cellText(row[index] ?? "")));
    return h("tr", {}, Array.from({ length }, cell));
  };
  const table = h(
    "table",
    {},
    h("thead", {}, line(heading, "th", { scope: "col" })),
    h("tbody", {}, body.map((row) => line(row, "td", {}))),
  );
  const limits = [
    (hasMore || isCut) && `the first ${plural(body.length, "row")}`,
    width > length && `the first ${length} of ${formatCount(width)} columns`,
  ].filter(Boolean);
  const frame = { class: "table-frame preview-table", role: "region", "aria-label": "Table", tabindex: 0 };
  return [
    limits.length > 0 && hint(`Showing ${limits.join(" and ")}. Download the object to see all.`),
    endsInQuote && !isCut && notice("warning", UNCLOSED),
    h("div", frame, table),
  ];
}

function cellText(text) {
  return text.replace(/\r\n?/g, "\n").replace(/[^\n\t]+/g, visible);
}
