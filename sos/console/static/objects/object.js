/** S3 requests on one object. An object is {bucket, key, versionId}; the version is optional. */

import { childText, escapeXml, s3, s3Url, s3Xml, xml, xmlOf } from "../lib/s3.js";

const RENAMED = /^(cache-control|content-(disposition|encoding|language)|expires)$/;
/** The headers that describe an object's content, with their labels. */
export const SYSTEM_METADATA = {
  "content-type": "Content type",
  "content-encoding": "Content encoding",
  "content-language": "Content language",
  "content-disposition": "Content disposition",
  "cache-control": "Cache control",
  expires: "Expires",
};
export const USER_METADATA = "x-amz-meta-";
export const METADATA_HEADERS = new RegExp(
  `^(${Object.keys(SYSTEM_METADATA).join("|")}|${USER_METADATA}.*)$`,
);
export const CUSTOMER_KEY_NEEDED =
  "The object is encrypted with a customer key (SSE-C), which SOS does not store. " +
  "Only an S3 client that has the key can read or copy it.";

export const CHANGE_HEADER = "x-sos-change";
/** With this header, the response to a write has the id that undo.js needs. */
export const ASK_FOR_CHANGE = { [CHANGE_HEADER]: "true" };

/** Sends a request that creates an object and answers in XML. Returns the id of its change. */
export async function writeObject(method, { headers, ...request }) {
  const response = await s3(method, { ...request, headers: { ...headers, ...ASK_FOR_CHANGE } });
  await xmlOf(response);
  return response.headers.get(CHANGE_HEADER);
}

/** Returns the target of an S3 request for this object. */
export function target({ bucket, key, versionId }, query = {}) {
  return { bucket, key, query: { ...query, versionId } };
}

/** Returns the attributes of a link that downloads the object. */
export function downloadLink(object) {
  return { href: s3Url(target(object)), download: "" };
}

/** Returns {size, headers}; `headers` maps lower-case names to the values as S3 sends them. */
export async function head(object) {
  try {
    const response = await s3("HEAD", target(object));
    // The back end renames the stored headers that the browser would otherwise obey.
    const own = [...response.headers].filter(([name]) => !RENAMED.test(name));
    const headers = Object.fromEntries(
      own.map(([name, value]) => [name.replace(/^x-sos-stored-/, ""), value]),
    );
    return { size: Number(headers["content-length"]), headers };
  } catch (error) {
    // The answer to a HEAD request has no body that could explain the status.
    if (error.status === 404) error.message = "The object does not exist, or has been deleted.";
    if (error.status === 403) error.message = "You may not read the object.";
    if (error.status === 400 && (await needsCustomerKey(object))) {
      Object.assign(error, { needsCustomerKey: true, message: CUSTOMER_KEY_NEEDED });
    }
    throw error;
  }
}

/** Repeats a failed HEAD as a GET, whose error document has the cause. */
function needsCustomerKey(object) {
  return s3("GET", { ...target(object), headers: { Range: "bytes=0-0" } }).then(
    () => false,
    (error) => error.details?.Encryption === "SSE-C",
  );
}

/** Like `head`, but returns undefined for an SSE-C object. */
export function headUnlessSseC(object) {
  return head(object).catch((error) => {
    if (!error.needsCustomerKey) throw error;
  });
}

/** Returns the header with which a write replaces only `existing`, or nothing if that is absent. */
export function writeCondition(existing) {
  return existing ? { "If-Match": existing.etag } : { "If-None-Match": "*" };
}

/** Sends the object's Cache-Control under a name to which the browser adds nothing. */
export function headersToStore(headers) {
  const { "cache-control": cacheControl = "", ...others } = headers;
  return { ...others, "x-sos-stored-cache-control": cacheControl };
}

export function pickHeaders(headers, pattern) {
  return Object.fromEntries(Object.entries(headers).filter(([name]) => pattern.test(name)));
}

/** Returns the user metadata among `headers` as decoded [name, value] pairs. */
export function userMetadataOf(headers) {
  return Object.entries(headers)
    .filter(([name]) => name.startsWith(USER_METADATA))
    .map(([name, value]) => [name.slice(USER_METADATA.length), decodeHeader(value)]);
}

export function isPlainText(value) {
  return /^[ -~]*$/.test(value);
}

export function encodeHeader(value) {
  if (isPlainText(value)) return value;
  const bytes = Array.from(new TextEncoder().encode(value), (byte) => String.fromCharCode(byte));
  return `=?UTF-8?B?${btoa(bytes.join(""))}?=`;
}

/** Values that are not ASCII arrive as encoded words (RFC 2047). */
export function decodeHeader(value) {
  const unquote = (text) =>
    text
      .replaceAll("_", " ")
      .replace(/=([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  const decodeWord = (word, encoding, text) => {
    try {
      const bytes = encoding.toUpperCase() === "B" ? atob(text) : unquote(text);
      return new TextDecoder().decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
    } catch {
      return word; // The value only looks like an encoded word.
    }
  };
  return value.replace(/=\?UTF-8\?([BQ])\?([^?]*)\?=(?:\s+(?==\?))?/gi, decodeWord);
}

/** Returns the tags as [name, value] pairs. */
export async function getTags(object) {
  const root = await s3Xml("GET", target(object, { tagging: "" }));
  const pair = (tag) => [childText(tag, "Key"), childText(tag, "Value")];
  return [...root.querySelectorAll("Tag")].map(pair);
}

export async function putTags(object, tags) {
  const tag = ([name, value]) =>
    xml("Tag", xml("Key", escapeXml(name)), xml("Value", escapeXml(value)));
  const body = xml("Tagging", xml("TagSet", tags.map(tag)));
  await s3("PUT", { ...target(object, { tagging: "" }), body });
}
