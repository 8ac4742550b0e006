/** The paged listings of the admin API. */

import { admin } from "../../lib/api.js";
import * as ops from "../../lib/operations.js";
import { sortedByName } from "../../lib/sorting.js";

/** Returns every access key, without secrets. */
export function listKeys(signal) {
  return listAll(ops.LIST_KEYS, "keys", "access_key", signal);
}

/** Returns the name of every account, the root account first. */
export async function listAccountNames(signal) {
  const accounts = await listAll(ops.LIST_ACCOUNTS, "accounts", "number", signal);
  const names = accounts.map((account) => account.name);
  return [...new Set(["root", ...sortedByName(names)])];
}

async function listAll(operation, name, idField, signal) {
  const rows = [];
  for (;;) {
    const body = { after: rows.at(-1)?.[idField] ?? "" };
    const page = (await admin(operation, { body, signal }))[name];
    if (page.length === 0) return rows;
    rows.push(...page);
  }
}
