/**
 * S3 requests, which the back end signs with the key of the login.
 * A target is {bucket, key, query}; `query` is an object such as {versioning: ""}.
 */

import { answerError, encodeQuery, send } from "./api.js";

/** @typedef {{bucket?: string, key?: string, query?: object}} Target */

/**
 * Returns the URL of an S3 request. A link to it downloads the object.
 * @param {Target} target
 */
export function s3Url({ bucket, key, query }) {
  return `api/s3?${encodeQuery({ bucket, key, query: query && encodeQuery(query) })}`;
}

/**
 * Sends `s3("PUT", {bucket, key, query, headers, body, signal})` and returns the Response.
 * @type {(method: string, request: Target & RequestInit) => Promise<Response>}
 */
export function s3(method, { bucket, key, query, ...options }) {
  return send(method, s3Url({ bucket, key, query }), options);
}

/** Like `s3`, but returns the root element of the XML answer. */
export async function s3Xml(method, request) {
  return xmlOf(await s3(method, request));
}

/** Returns the root element of a response. */
export async function xmlOf(response) {
  const text = await response.text();
  const root = new DOMParser().parseFromString(text.trim(), "application/xml").documentElement;
  // A copy or a completion can fail after its status line has been sent.
  if (root.localName === "Error") throw answerError(500, text.trim());
  return root;
}

/** Returns the child elements that have one of the names. */
export function children(element, ...names) {
  return [...element.children].filter((child) => names.includes(child.localName));
}

/** Returns the text of the first child with this name, or undefined. */
export function childText(element, name) {
  return children(element, name)[0]?.textContent;
}

/** Builds XML text: `xml("Tag", xml("Key", escapeXml(key)))`. The contents are not escaped. */
export function xml(name, ...contents) {
  return `<${name}>${contents.flat().join("")}</${name}>`;
}

export function escapeXml(text) {
  return String(text).replace(/[<>&\r\n\t]/g, (character) => `&#${character.charCodeAt(0)};`);
}
