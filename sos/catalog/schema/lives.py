"""Declares who owns the rows of each table, and what each move does with them. Pure.

A *move* copies a bucket or a cluster: a restore, an import, a fork or a mirror. Each table names
one ``Life`` from this module, and ``all_tables`` derives its lists of tables from that.
"""

from copy import replace
from typing import Final

from msgspec import Struct

from sos.catalog.schema.buckets.bucket_aspects import (
    ASPECTS,
    CARRIED,
    Deletion,
    Owner,
    Treatment,
    carried,
    omitted,
)
from sos.shared.differences import Consequence


class Life(Struct, frozen=True):
    """What happens to the rows of a table. ``restore`` is the restore of a cluster."""

    aspect: str  # The name in reports, or "" for rows that need no report of their own.
    owner: Owner
    deletion: Deletion
    restore: Treatment
    bucket_restore: Treatment
    imports: Treatment
    fork: Treatment
    mirror: Treatment
    # The code that removes the rows of a deleted bucket. If this is empty, the bucket has a single
    # row, under its name or id, and the deletion removes that row without special code.
    removed_by: str = ""
    if_missing: Consequence = Consequence.OTHER  # What it means that a restore omits the rows.


def _of_aspect(name: str, restore: Treatment = CARRIED, *, removed_by: str = "") -> Life:
    """Return the life of the rows that store an aspect of a bucket."""
    aspect = ASPECTS[name]
    moves = aspect.bucket_restore, aspect.imports, aspect.fork, aspect.mirror
    return Life(name, aspect.owner, aspect.deletion, restore, *moves, removed_by)


def _everywhere(name: str, owner: Owner, deletion: Deletion, *, removed_by: str = "") -> Life:
    """Return the life of rows that every move carries."""
    return Life(name, owner, deletion, CARRIED, CARRIED, CARRIED, CARRIED, CARRIED, removed_by)


def _of_cluster(name: str, restore: Treatment) -> Life:
    """Return the life of rows that no move of a single bucket carries."""
    stays = omitted("They stay with the original.")
    return Life(name, Owner.CLUSTER, Deletion.KEPT, restore, stays, stays, stays, stays)


# --- buckets --------------------------------------------------------------------------------------
# Each setting, and each part of a bucket's row, has its own declaration in ``bucket_aspects``.
BUCKET: Final = _everywhere("", Owner.BUCKET_NAME, Deletion.REMOVED, removed_by="RemoveBucket")
SETTINGS: Final = _everywhere("", Owner.BUCKET_ID, Deletion.REMOVED, removed_by="PutSetting")
OBJECTS: Final = _everywhere("objects", Owner.BUCKET_ID, Deletion.REFUSED)
# A body is deleted with its last reference.
BODIES: Final = _everywhere("", Owner.CLUSTER, Deletion.KEPT)
VERSIONS: Final = _of_aspect("versions")
UPLOADS: Final = _of_aspect("uploads", removed_by="AbandonUploads")
PAUSE: Final = _of_aspect("lifecycle_pause", ASPECTS["lifecycle_pause"].bucket_restore)
EXEMPTION: Final = _of_aspect("erasure")
HISTORY: Final = _of_aspect("history")
SCHEDULE: Final = replace(
    HISTORY, aspect="snapshot_schedule", owner=Owner.BUCKET_NAME, deletion=Deletion.REMOVED
)
TASK: Final = replace(HISTORY, aspect="running_tasks", owner=Owner.BUCKET_NAME)
LEASES: Final = replace(HISTORY, aspect="", deletion=Deletion.REMOVED, removed_by="_end_leases")
EVENTS: Final = _of_aspect("changes", carried("Old cursors get 410."), removed_by="TrimFeed")
DELIVERIES: Final = replace(
    _of_aspect("notification", removed_by="delivery_writes"), owner=Owner.BUCKET_NAME
)
MIRROR: Final = replace(
    _of_cluster("mirroring", carried("Mirrors are paused.")),
    owner=Owner.BUCKET_NAME,
    deletion=Deletion.REFUSED,
)

# --- the cluster ----------------------------------------------------------------------------------
IDENTITIES: Final = _of_aspect("identities")
# The move of a bucket carries the cluster's default as the bucket's own setting.
ENCRYPTION: Final = _everywhere("", Owner.CLUSTER, Deletion.KEPT)
BOOKKEEPING: Final = _of_cluster("", CARRIED)
LOCAL: Final = _of_cluster("", omitted("The new cluster has its own members, log and replicas."))
SCAN: Final = replace(BOOKKEEPING, owner=Owner.BUCKET_NAME, deletion=Deletion.REMOVED)
ORIGIN: Final = replace(BOOKKEEPING, owner=Owner.BUCKET_NAME, deletion=Deletion.REMOVED)
# Neither cluster may accept the other's session tokens. The first token creates a new seal.
SESSIONS: Final = replace(
    _of_cluster("sessions", omitted("Temporary credentials end, and clients must renew them.")),
    if_missing=Consequence.STRICTER,
)
# A restored copy must not call the webhooks of a cluster that may still run.
WEBHOOKS: Final = _of_cluster(
    "webhooks", omitted("Events wait until `sos webhook create` adds each webhook again.")
)
PLACEMENT: Final = _of_cluster(
    "placement", omitted("The one node starts with the defaults of `sos cluster set`.")
)
