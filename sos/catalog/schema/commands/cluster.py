"""The commands that report replicas, and that change settings of the whole cluster. Pure."""

from msgspec import Struct

from sos.base.features import LEVEL_PAGED_INLINE
from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.security.master_keys import RewrappedRow
from sos.catalog.schema.security.node_tls import NodeTlsRecord


@footprint(lambda report: None if report.lost else ())
class ReportHolders(Struct, frozen=True, kw_only=True):
    """Report the replicas that ``node`` gained and lost.

    Apply ignores a report unless ``sequence`` exceeds the last one from this incarnation.
    """

    node: NodeId
    sequence: int
    gained: tuple[BlobId, ...]
    lost: tuple[BlobId, ...]
    # Record a lost blob as missing even if the node never held it. Only stored entries set this.
    lists_lost_as_missing: bool = False
    # The index that the node had applied before it checked the gained files, or 0 in a cluster that
    # never had a placement policy. A report with an index implies ``lists_lost_as_missing``.
    checked_index: int = 0


@footprint(no_keys)
class RaiseGcWatermark(Struct, frozen=True, kw_only=True):
    """Raise the GC watermark.

    An uncommitted blob whose id starts below ``watermark_index`` may be deleted, and no later
    command can reference it.
    """

    watermark_index: int


class RaiseLevel(Struct, frozen=True, kw_only=True):
    """Activate a feature level that all members support. This rules out a downgrade below it.

    Levels 1, 2, 3 and 6 cannot be encoded. The first command that needs one of them activates it.
    """

    level: int = LEVEL_PAGED_INLINE

    def content_level(self) -> int:
        return self.level


class RequireTls(Struct, frozen=True, kw_only=True):
    """Make every node refuse plain connections. This cannot be undone."""


class AdvanceKeyRotation(Struct, frozen=True, kw_only=True):
    """Begin a rotation of the cluster key, or enter its next phase. The key is not in the log."""

    to: NodeTlsRecord


class AdoptMasterKey(Struct, frozen=True, kw_only=True):
    """Make ``key_id`` the current master key, if ``replaces`` is. "" stands for no key."""

    key_id: str
    replaces: str


class RewrapKeys(Struct, frozen=True, kw_only=True):
    """One batch of a rewrapping pass, computed from the ``MasterKeyState`` with this ``step``.

    The pass continues at ``position``, or ends if that is None.
    """

    step: int
    rows: tuple[RewrappedRow, ...]
    rows_scanned: int
    position: bytes | None
