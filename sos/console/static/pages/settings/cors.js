/** A bucket's CORS rules: their summary, their form, and examples. */

import { h } from "../../lib/dom.js";
import { xml } from "../../lib/s3.js";
import { field } from "../../lib/ui.js";
import { textInput } from "../shared/widgets.js";
import { chosen, columns, numberInput, numberOf, option } from "./fields.js";
import { leaf, textAt, textsAt, XML_FORMAT } from "./formats.js";

const METHODS = ["GET", "HEAD", "PUT", "POST", "DELETE"];
// A browser sends scheme://host[:port] or "null". A wildcard can stand for the scheme.
const ORIGIN = /^(null|([a-z*][a-z\d+.*-]*:\/\/|\*)[^/?#]*)$/i;

/** @type {import("./rules.js").RulesKind} */
export const CORS = {
  title: "CORS",
  noun: "CORS configuration",
  description: "Lets web pages on other origins use this bucket. The first matching rule applies.",
  subresource: "cors",
  absentCode: "NoSuchCORSConfiguration",
  operations: { get: "GetBucketCors", put: "PutBucketCors", remove: "DeleteBucketCors" },
  ...XML_FORMAT,
  examples: () => ({
    "Downloads from any site": example("*", ["GET", "HEAD"], leaf("MaxAgeSeconds", 3600)),
    "Uploads from one site": example(
      "https://app.example.com",
      ["GET", "PUT", "POST"],
      leaf("AllowedHeader", "*"),
      leaf("ExposeHeader", "ETag"),
    ),
  }),
  parents: ["CORSConfiguration"],
  item: "rule",
  none: "This bucket has no CORS rules.",
  blank: xml("CORSRule", leaves("AllowedMethod", ["GET", "HEAD"]), leaf("AllowedHeader", "*")),
  describe,
  form,
};

function leaves(name, texts) {
  return texts.map((text) => leaf(name, text));
}

function example(origin, methods, ...more) {
  const allowed = [leaf("AllowedOrigin", origin), ...leaves("AllowedMethod", methods)];
  return xml("CORSConfiguration", xml("CORSRule", allowed, more));
}

function describe(rule) {
  const list = (name) => textsAt(rule, name).join(", ");
  const origins = list("AllowedOrigin") === "*" ? "any site" : list("AllowedOrigin");
  const grant = `${list("AllowedMethod")} from ${origins}`;
  const details = [
    list("AllowedHeader") && `Allowed headers: ${list("AllowedHeader")}`,
    list("ExposeHeader") && `Exposed headers: ${list("ExposeHeader")}`,
    list("MaxAgeSeconds") && `Cached for ${list("MaxAgeSeconds")} s`,
  ];
  const [name, ...lines] = [list("ID"), grant, details.filter(Boolean).join(" · ")].filter(Boolean);
  return { name, lines };
}

function form(rule) {
  const name = textInput({ value: textAt(rule, "ID") });
  const origins = h("textarea", {
    required: true,
    spellcheck: "false",
    autocapitalize: "off",
    placeholder: "https://app.example.com",
    value: textsAt(rule, "AllowedOrigin").join("\n"),
  });
  const allowed = textsAt(rule, "AllowedMethod");
  const methods = METHODS.map((method) => option(method, allowed.includes(method)));
  const headers = textInput({ value: textsAt(rule, "AllowedHeader").join(", ") });
  const exposed = textInput({ value: textsAt(rule, "ExposeHeader").join(", ") });
  const maxAge = numberInput(textAt(rule, "MaxAgeSeconds"), { min: 0 });
  const words = (input) => input.value.split(/[\s,]+/).filter(Boolean);

  function read() {
    const invalid = words(origins).find((origin) => !ORIGIN.test(origin));
    if (invalid) {
      throw new Error(`${invalid} is not an origin. Write https://host, with no / after the host.`);
    }
    if (words(origins).length === 0) throw new Error("Enter at least one origin.");
    if (chosen(methods).length === 0) throw new Error("Select at least one method.");
    return xml(
      "CORSRule",
      leaf("ID", name.value || null),
      leaves("AllowedOrigin", words(origins)),
      leaves("AllowedMethod", chosen(methods)),
      leaves("AllowedHeader", words(headers)),
      leaves("ExposeHeader", words(exposed)),
      leaf("MaxAgeSeconds", numberOf(maxAge)),
    );
  }

  const methodRow = h("div", { class: "row links" }, methods.map(({ element }) => element));
  const content = [
    field("Origins", origins, "One on each line. A * matches any characters."),
    h("fieldset", {}, h("legend", {}, "Methods"), methodRow),
    columns(
      field("Allowed headers", headers, "What a page may send, separated by commas."),
      field("Exposed headers", exposed, "What a page may read. Multipart uploads need ETag."),
    ),
    columns(
      field("Cache time in seconds", maxAge, "How long a browser may remember this permission."),
      field("Name (optional)", name),
    ),
  ];
  return { content, read };
}
