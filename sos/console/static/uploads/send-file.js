/** Sends one file, in parts if it is large. */

import { answerError, session, unreachableError } from "../lib/api.js";
import { s3Url } from "../lib/s3.js";
import { ASK_FOR_CHANGE, CHANGE_HEADER, headersToStore } from "../objects/object.js";
import { writeInParts } from "./multipart.js";
import { invocationHeader, withRetries } from "./retry.js";

const PART_BYTES = 8 * 1024 * 1024;

/**
 * Stores `file` as an object, and resolves to the id of the change.
 * `onProgress` receives the number of bytes sent so far.
 */
export async function sendFile({ bucket, key, file, condition }, signal, onProgress) {
  const headers = { "Content-Type": file.type || "application/octet-stream", ...condition };
  if (file.size <= PART_BYTES) {
    const sent = { ...headersToStore(headers), ...invocationHeader(), ...ASK_FOR_CHANGE };
    const options = { headers: sent, signal, onProgress, isFinal: true };
    return withRetries(() => put({ bucket, key }, file, options), signal);
  }
  const sentByPart = new Map();
  let sent = 0;
  const sendPart = (target, { number, start, end }, partSignal) =>
    put(target, file.slice(start, end), {
      signal: partSignal,
      onProgress(bytes) {
        sent += bytes - (sentByPart.get(number) ?? 0);
        sentByPart.set(number, bytes);
        onProgress(sent);
      },
    });
  const { size } = file;
  return writeInParts({ bucket, key, headers, size, partBytes: PART_BYTES, sendPart, signal });
}

/**
 * Sends a PUT and resolves to its ETag. Unlike fetch, XMLHttpRequest reports upload progress.
 * A request that `isFinal` creates the object, so it is too late to abort it after its last byte.
 * It resolves to the id of its change instead.
 */
function put(target, blob, { headers = {}, signal, onProgress, isFinal }) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    const abort = () => request.abort();
    const ignoreSignal = () => signal.removeEventListener("abort", abort);
    signal.addEventListener("abort", abort);
    request.open("PUT", s3Url(target));
    request.setRequestHeader("X-CSRF-Token", session.csrf_token ?? "");
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
    request.upload.onprogress = (event) => onProgress(event.loaded);
    if (isFinal) request.upload.onload = ignoreSignal;
    request.onloadend = ignoreSignal;
    request.onabort = () => reject(signal.reason ?? unreachableError());
    request.onerror = async () => reject(await explainFailure(blob));
    const resultHeader = isFinal ? CHANGE_HEADER : "ETag";
    request.onload = () => {
      if (request.status === 200) resolve(request.getResponseHeader(resultHeader));
      else reject(answerError(request.status, request.responseText));
    };
    request.send(blob);
  });
}

/** The browser reports a file that it cannot read in the same way as a lost connection. */
async function explainFailure(blob) {
  try {
    await blob.slice(0, 1).arrayBuffer();
    return unreachableError();
  } catch {
    return new Error("The file has changed or cannot be read. Select it again.");
  }
}
