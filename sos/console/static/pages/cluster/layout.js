/** Says how a store is laid out, so that the page leaves out what has no meaning for it. */

/** Whether the store is one node, and no other node waits to join it. */
export function isSingleNode({ members, drives, waiting_nodes: waiting }) {
  return members.length === 1 && drives.length === 0 && !waiting?.length;
}

/** Whether the members are nodes, whose leader and network concern the operator. */
export function hasSeveralNodes(status) {
  return status.drives.length === 0 && !isSingleNode(status);
}
