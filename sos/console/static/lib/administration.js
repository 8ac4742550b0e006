/** What the login may administer. The node checks each request; this only shapes the pages. */

import { session } from "./api.js";

/** The actions of sos/base/names/admin_actions.py. */
export const ADMIN = {
  identities: "sos:AdminIdentities",
  buckets: "sos:AdminBuckets",
  mirrors: "sos:AdminMirrors",
  cluster: "sos:AdminCluster",
};

/** @param {string} action */
export function administers(action) {
  return Boolean(session.is_root || session.admin_actions?.includes(action));
}

/**
 * Returns why the login may not use a control, or "" if it may.
 * @param {string} action
 */
export function adminDenial(action) {
  return administers(action) ? "" : `This needs ${action}, which the policy SOSAdministrator allows.`;
}

/** Whether the login is a user or a single sign-on. A key without a user owns no keys. */
export function ownsKeys() {
  return Boolean(session.name);
}
