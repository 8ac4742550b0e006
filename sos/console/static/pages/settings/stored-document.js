/** Reads and writes one of the S3 documents that configure a bucket. */

import { s3, xml } from "../../lib/s3.js";

/**
 * @typedef {object} DocumentKind
 * @property {string} title
 * @property {string} noun
 * @property {string} description
 * @property {string} subresource
 * @property {string} [absentCode] S3's error for a bucket without the document.
 * @property {string} [emptyRoot] If set, this empty element stands for no document.
 * @property {{get: string, put: string, remove: string}} operations
 * @property {(text: string) => string} indent
 * @property {(text: string, example: string) => string | null} merge
 * @property {(bucket: string) => Record<string, string>} [examples]
 * @property {(request: object) => Promise<unknown>} [put] Replaces the plain PUT request.
 */

/**
 * The text "" means that the bucket has no such document.
 * @param {string} bucket
 * @param {DocumentKind} kind
 * @param {AbortSignal} signal
 */
export function storedDocument(bucket, kind, signal) {
  const target = { bucket, query: { [kind.subresource]: "" }, signal };
  const empty = kind.emptyRoot && xml(kind.emptyRoot);
  const put = kind.put ?? ((request) => s3("PUT", request));

  async function read() {
    try {
      const text = kind.indent(await (await s3("GET", target)).text());
      return text === empty ? "" : text;
    } catch (error) {
      if (kind.absentCode && error.code === kind.absentCode) return "";
      throw error;
    }
  }

  async function write(text) {
    const body = text || empty;
    await (body ? put({ ...target, body }) : s3("DELETE", target));
  }

  return { read, write };
}
