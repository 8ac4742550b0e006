"""The rules for the part of a replica report that concerns encoded blobs and fragments. Pure."""

from copy import replace

from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.rules.view import CatalogView, PutRow, ReplaceBlob, Write
from sos.catalog.schema.model import BlobId, BlobRecord, Fragment, NodeId
from sos.catalog.schema.replicas.drop_tables import DROPPED, Dropped


def decide_fragment_reports(
    view: CatalogView, node: NodeId, holds: dict[BlobId, bool], index: int
) -> tuple[list[Write], dict[BlobId, bool]]:
    """Return the writes for fragments and encoded blobs, and the rest of ``holds``.

    ``holds`` maps each reported blob to whether ``node`` has its file. The caller handles the rest,
    which are replicated or unknown blobs.
    """
    if not placement_policy(view).may_have_fragments:
        return [], holds
    writes: list[Write] = []
    replicated: dict[BlobId, bool] = {}
    parents: dict[BlobId, BlobRecord] = {}  # A report may name several fragments of one blob.
    for blob, has_file in holds.items():
        record = view.blob_file(blob)
        if record is None or record.is_replicated:
            replicated[blob] = has_file
        elif record.parent is not None:
            parent = parents.get(record.parent) or view.blob_file(record.parent)
            assert parent is not None, "a fragment has no parent"
            (old,) = (fragment for fragment in parent.fragments if fragment.blob == blob)
            changes_holder = _can_gain(view, node, parent, old) if has_file else old.holder == node
            if changes_holder:
                new = old._replace(holder=node if has_file else None)
                fragments = tuple(
                    new if fragment is old else fragment for fragment in parent.fragments
                )
                parents[parent.blob] = replace(parent, fragments=fragments)
                writes.append(ReplaceBlob(new.record(parent.blob)))
        elif has_file and _is_surplus(view, node, record):
            writes.append(PutRow(DROPPED, (node, blob), Dropped(index)))
    return [*writes, *map(ReplaceBlob, parents.values())], replicated


def _is_surplus(view: CatalogView, node: NodeId, encoded: BlobRecord) -> bool:
    """Return whether to drop a whole replica that a node reports for an encoded blob.

    The replica stays if erasure coding is off, because the blob will be decoded into replicas
    again. It also stays if too many fragments are lost, because it may be the only readable data.
    """
    policy = placement_policy(view)
    redundancy = Redundancy(policy, view.members(), scheme=encoded.scheme)
    is_needed = policy.erasure is None or redundancy.is_lost(encoded.nodes)
    return node in redundancy.members and not is_needed


def _can_gain(view: CatalogView, node: NodeId, parent: BlobRecord, fragment: Fragment) -> bool:
    """Return whether a node that has found the fragment's file becomes its holder.

    A node holds at most one fragment of a blob, and a current member is never displaced as holder.
    """
    members = {member.node for member in view.members()}
    if node in parent.nodes or fragment.holder in members:
        return False
    # A wiped node rejoins as a learner, and may still have the file. A delayed report from its
    # removed incarnation must not displace that learner as the holder.
    return node in members or all(removal.node != node for removal in view.removals())
