"""The repair engine's jobs and orders, and their reports. Pure.

``Order`` and ``Counts`` travel between nodes of different releases, so a new field needs a default.
"""

from copy import replace
from enum import StrEnum

from msgspec import Struct

from sos.catalog.schema.model import BlobId, NodeId
from sos.link.jobs import Job
from sos.service.replicas.plan import Conditions
from sos.shared.redundancy import Scheme


class Task(StrEnum):
    COMPARE = "compare"  # Correct the holder lists from all of the member's files.
    REPAIR = "repair"  # Pull missing replicas, and drop surplus ones.
    REBALANCE = "rebalance"  # Pull the blobs of which the member is a target.
    CONVERT = "convert"  # Give the listed blobs the cluster's scheme, or replicas if it is off.


class ListedBlobs(Struct, frozen=True):
    blobs: tuple[BlobId, ...]


class HolderSets(Struct, frozen=True):
    """The blobs of one scheme whose holders are one of ``sets``."""

    sets: tuple[tuple[NodeId, ...], ...]
    scheme: Scheme | None  # None for replicas.


class AllBlobs(Struct, frozen=True):
    pass


type Scope = ListedBlobs | HolderSets | AllBlobs


class Order(Struct, frozen=True, kw_only=True):
    """One member's task, over the ids of its ``scope`` above ``after`` and up to ``through``."""

    task: Task
    conditions: Conditions
    after: bytes = b""
    through: bytes
    retries_lost: bool = False  # Also try the blobs without a holder.
    # The scope travels as three flat fields. Use ``scope`` and ``within`` instead.
    blobs: tuple[BlobId, ...] = ()
    sets: tuple[tuple[NodeId, ...], ...] = ()
    scheme: Scheme | None = None

    @property
    def scope(self) -> Scope:
        if self.blobs:
            return ListedBlobs(self.blobs)
        return HolderSets(self.sets, self.scheme) if self.sets else AllBlobs()

    def within(self, scope: ListedBlobs | HolderSets) -> Order:
        """Return the same order for another scope."""
        if isinstance(scope, ListedBlobs):
            return replace(self, blobs=scope.blobs, sets=(), scheme=None)
        return replace(self, blobs=(), sets=scope.sets, scheme=scope.scheme)


class Counts(Struct, kw_only=True):
    """How far a member has come with an order, or with all orders of a job."""

    examined: int = 0
    blobs_total: int = 0  # The blobs that need work, without those that were deleted meanwhile.
    bytes_total: int = 0
    blobs_done: int = 0
    bytes_done: int = 0  # This includes the downloads in progress.
    failed: int = 0
    failed_blob: bytes = b""  # The id of one blob that failed.

    def __add__(self, other: Counts) -> Counts:
        return Counts(
            examined=self.examined + other.examined,
            blobs_total=self.blobs_total + other.blobs_total,
            bytes_total=self.bytes_total + other.bytes_total,
            blobs_done=self.blobs_done + other.blobs_done,
            bytes_done=self.bytes_done + other.bytes_done,
            failed=self.failed + other.failed,
            failed_blob=self.failed_blob or other.failed_blob,
        )


class ResyncMember(Job[Counts, Counts], frozen=True):
    """Have one member do its share of the repair, or have its inventory compared."""

    node: NodeId
    conditions: Conditions
    compares: bool = False
    retries_lost: bool = False


class Lost(Struct, frozen=True):
    """A summary of lost blobs. ``size_bytes`` and ``first`` reveal a change at an equal count."""

    blobs: int = 0
    size_bytes: int = 0
    first: bytes = b""
    # How many of the blobs are encoded. Those have too few fragments, but are not among any
    # member's missing replicas.
    encoded: int = 0


class Backlog(Struct, frozen=True):
    """The repair work that one member may have to do. Only ``lost`` covers lost blobs."""

    is_due: bool = False  # Some of the work is too old to be a write that is still completing.
    from_index: int = 0  # None of the work is older than this log index.
    lost: Lost = Lost()


class Tally(Struct, frozen=True, kw_only=True):
    """The cluster's figures for one phase: repair, trim, rebalance, encode or convert."""

    phase: str
    blobs_done: int = 0
    blobs_total: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    last_error: str = ""


class Rebuild(Struct, frozen=True):
    """An estimate of the lost replicas and fragments that repair can put on one member."""

    size_bytes: int = 0
    has_fragments: bool = False


class Survey(Struct, frozen=True):
    backlogs: dict[NodeId, Backlog]
    tally: Tally | None = None  # Under full replication, only the members have figures.
    rebuilds: dict[NodeId, Rebuild] = {}
    index: int = 0  # The survey has seen the log up to here.


class WatchReplicas(Job[Survey, None], frozen=True):
    """Survey the holder sets and run the rebalancing passes, until the job is cancelled."""

    conditions: Conditions


def describe_failure(blob: bytes) -> str:
    return (
        f"blob {blob.hex()} could not be copied or verified: the logs of the members have the cause"
    )
