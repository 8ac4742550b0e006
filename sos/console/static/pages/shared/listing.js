/** The paged listings of the admin API. */

import { admin } from "../../lib/api.js";

/** Returns every access key, without secrets. */
export function listKeys(signal) {
  return listAll("keys", "access_key", signal);
}

/** Returns the name of every account, the root account first. */
export async function listAccountNames(signal) {
  const names = (await listAll("accounts", "number", signal)).map((account) => account.name);
  return [...new Set(["root", ...names.sort()])];
}

async function listAll(name, idField, signal) {
  const rows = [];
  for (;;) {
    const body = { after: rows.at(-1)?.[idField] ?? "" };
    const page = (await admin("GET", `/${name}`, { body, signal }))[name];
    if (page.length === 0) return rows;
    rows.push(...page);
  }
}
