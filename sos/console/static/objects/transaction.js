/** Sends transactions, and finds the items of a batch that S3 refuses. */

import { s3 } from "../lib/s3.js";
import { randomToken, withRetries } from "../uploads/retry.js";
import { chunks, isRefusal } from "./bulk.js";
import { ASK_FOR_CHANGE, CHANGE_HEADER } from "./object.js";

const BATCH_ITEMS = 250; // With keys of 1 KiB, the request stays below 1 MiB.

/**
 * @typedef {{operations: object[], conditions?: object[]}} Transaction
 * @typedef {{change: string | null, results: any[]}} Receipt
 */

/**
 * Applies a transaction once, even if it has to be sent again.
 * @param {string} bucket
 * @param {Transaction} transaction
 * @returns {Promise<Receipt>}
 */
export function transact(bucket, transaction) {
  const body = JSON.stringify({ ...transaction, token: randomToken() });
  const headers = { "Content-Type": "application/json", ...ASK_FOR_CHANGE };
  return withRetries(async () => {
    const response = await s3("POST", { bucket, query: { "sos-transaction": "" }, headers, body });
    const { results } = await response.json();
    return { change: response.headers.get(CHANGE_HEADER), results };
  });
}

/**
 * Applies `items` in atomic batches. A refused batch is halved until the refused items are known.
 * Yields each batch with its receipt, and each refused item alone with its error.
 * @template Item
 * @param {string} bucket
 * @param {Item[]} items
 * @param {(batch: Item[]) => Transaction} toTransaction
 * @returns {AsyncGenerator<{batch: Item[], receipt?: Receipt, error?: any}>}
 */
export async function* transactAll(bucket, items, toTransaction, batchSize = BATCH_ITEMS) {
  for (const batch of chunks(items, batchSize)) {
    try {
      yield { batch, receipt: await transact(bucket, toTransaction(batch)) };
    } catch (error) {
      if (!isRefusal(error)) throw error;
      if (batch.length === 1) yield { batch, error };
      else yield* transactAll(bucket, batch, toTransaction, Math.ceil(batch.length / 2));
    }
  }
}
