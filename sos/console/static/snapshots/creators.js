/** Names the creator of a snapshot, of whom the snapshot records only the access key. */

import { ADMIN, administers } from "../lib/administration.js";
import { session } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { visible } from "../lib/format.js";
import { listKeys } from "../pages/shared/listing.js";

/** Returns names by access key. Only an administrator may learn whose the other keys are. */
export async function creatorNames(signal) {
  const keys = administers(ADMIN.identities) ? await listKeys(signal).catch(() => []) : [];
  const nameOf = (key) => (key.root ? "Root key" : key.user || (key.name && `Key ${key.name}`));
  return new Map(keys.map((key) => [key.access_key, nameOf(key)])).set(session.access_key, "You");
}

export function creatorCell({ creator, name }, names) {
  if (!creator) return name.startsWith("auto-") ? "The schedule" : "";
  return h("span", { title: creator }, visible(names.get(creator) || `Key ${creator}`));
}
