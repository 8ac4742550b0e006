/** The client of the console's HTTP API, and the current login. */

import { visible } from "./format.js";
import { toast } from "./toast.js";

/**
 * The login: {access_key, name, issuer, is_root, admin_actions, csrf_token, node, is_demo, ...}.
 * @type {Record<string, any>}
 */
export const session = {};

/** A failed request. `status` is 0 if no answer came; `code` is S3's error code, if any. */
export class ApiError extends Error {
  constructor(message, status, code = "", details = {}) {
    super(message);
    this.status = status;
    this.code = code;
    this.details = details;
  }
}

export function unreachableError() {
  return new ApiError("The node did not answer. Check that it is running, then try again.", 0);
}

/** Builds a query string from the parameters that have a value. A space becomes %20. */
export function encodeQuery(parameters) {
  return Object.entries(parameters)
    .filter(([, value]) => value !== undefined && value !== null)
    .map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
    .join("&");
}

/** Builds the error for an answer in JSON or in S3's XML. A 401 also ends the login. */
export function answerError(status, text) {
  if (status === 401 && session.csrf_token) window.dispatchEvent(new Event("session-ended"));
  if (text.startsWith("<")) {
    const xml = new DOMParser().parseFromString(text, "application/xml");
    const code = xml.querySelector("Code")?.textContent ?? "";
    const message = xml.querySelector("Message")?.textContent || code || `HTTP ${status}`;
    const fields = [...xml.documentElement.children].map((field) => [
      field.localName,
      field.textContent,
    ]);
    return new ApiError(message, status, code, Object.fromEntries(fields));
  }
  try {
    const details = JSON.parse(text);
    return new ApiError(details.error ?? `HTTP ${status}`, status, "", details);
  } catch {
    return new ApiError(`The request failed with HTTP status ${status}.`, status);
  }
}

/**
 * Sends a request with the CSRF token, and returns the Response. Throws ApiError unless 2xx.
 * @type {(method: string, url: string, options?: RequestInit) => Promise<Response>}
 */
export async function send(method, url, { headers, ...options } = {}) {
  let response;
  try {
    headers = { "X-CSRF-Token": session.csrf_token ?? "", ...headers };
    response = await fetch(url, { method, headers, cache: "no-store", ...options });
  } catch (error) {
    throw error.name === "AbortError" ? error : unreachableError();
  }
  if (!response.ok) throw answerError(response.status, await response.text());
  return response;
}

/** @typedef {{body?: unknown, signal?: AbortSignal}} CallOptions */

/**
 * Calls a JSON route: `api("POST", "presign", {body, signal})`.
 * @type {(method: string, route: string, options?: CallOptions) => Promise<any>}
 */
export async function api(method, route, { body, signal } = {}) {
  /** @type {HeadersInit} */
  const headers = body === undefined ? {} : { "Content-Type": "application/json" };
  const options = { headers, signal, body: JSON.stringify(body) };
  const text = await (await send(method, `api/${route}`, options)).text();
  const reply = text ? JSON.parse(text) : null;
  // The node says why a grant or a removal lacks its effect.
  for (const notice of reply?.notices ?? []) toast(`Warning: ${visible(notice)}.`, "warning");
  return reply;
}

/**
 * Runs an admin operation: `admin(ops.CREATE_KEY, {body, signal})`.
 * @template Body, Reply
 * @param {import("./operations.js").Operation<Body, Reply>} operation
 * @param {{body?: NoInfer<Body>, signal?: AbortSignal}} [options]
 * @returns {Promise<Reply>}
 */
export function admin({ method, path }, { body, signal } = {}) {
  return api("POST", "admin", { body: { method, path, body }, signal });
}
