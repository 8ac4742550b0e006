/** The kinds of identity, and the IAM actions of one account. */

import { admin, encodeQuery } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import * as ops from "../../lib/operations.js";
import { sortedByName } from "../../lib/sorting.js";

/** `title` and `plural` are spelled as in IAM's actions and fields: CreateUser, ListPolicies. */
function kind(title, plural, description) {
  const [noun, path] = [title.toLowerCase(), plural.toLowerCase()];
  return { title, plural, description, noun, path, nameField: `${title}Name` };
}

export const USER = kind("User", "Users", "A user has keys, and can do what its policies allow.");
export const GROUP = kind("Group", "Groups", "A group's policies apply to all its members.");
export const ROLE = kind("Role", "Roles", "Assuming a role gives temporary credentials.");
export const POLICY = kind("Policy", "Policies", "Attach policies to users, groups and roles.");
export const KINDS = [USER, GROUP, ROLE, POLICY];

export class Directory {
  constructor(account) {
    this.account = account;
  }

  post(operation, body) {
    return admin(operation, { body: { account: this.account, ...body } });
  }

  /** Runs [action, arguments] pairs as one change, and resolves to their results. */
  async runAll(pairs) {
    const actions = pairs.map(([action, values]) => ({ action, arguments: values }));
    return (await this.post(ops.RUN_ACTIONS, { actions })).results;
  }

  async run(action, values) {
    return (await this.runAll([[action, values]]))[0];
  }

  /** Resolves to one page of the names that start with `prefix`: {rows, marker}. */
  async list({ plural, nameField }, prefix, Marker) {
    const page = await this.run(`List${plural}`, { NamePrefix: prefix || undefined, Marker });
    return { rows: sortedByName(page[plural], (row) => row[nameField]), marker: page.Marker };
  }

  /** The address of a kind's list, or of one entry if `name` is given. */
  href({ path }, name) {
    const query = encodeQuery({ name, account: this.account === "root" ? null : this.account });
    return `#/${path}${query && "?"}${query}`;
  }

  link(target, name) {
    return h("a", { href: this.href(target, name) }, name);
  }
}

export function isBuiltIn(policy) {
  return policy.Arn.startsWith("arn:aws:iam::aws:");
}
