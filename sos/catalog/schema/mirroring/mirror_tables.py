"""The tables of the cluster that holds a mirror. Pure."""

from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.limits import KIB
from sos.catalog.schema import lives
from sos.catalog.schema.mirroring.mirrors import MirrorRecord
from sos.catalog.schema.security.secret_fields import Secret
from sos.catalog.schema.snapshots.history_tables import key_digest, packed
from sos.catalog.schema.tables import Table, declare_table

RESENT_BYTES_MAX: Final = KIB  # An inline body up to this size is cheaper to send than to index.


class HeldBody(NamedTuple):
    """The current version of ``key`` has the body that the source calls ``identity``."""

    owner_id: int  # The id of a mirror, or of a round for its staging bucket.
    identity: bytes
    key: str


class Leftover(NamedTuple):
    """An ended mirror or round whose rows are still to be deleted."""

    owner_id: int
    staging: str = ""


class InheritedDenies(Struct, frozen=True):
    """``Handover.inherited_denies`` of the bucket's last mirror."""

    digests: tuple[bytes, ...]


# The key is the name of a bucket, or ``ALL_BUCKETS``.
MIRRORS: Final[Table[str, MirrorRecord]] = declare_table(
    0xC0,
    "mirrors",
    MirrorRecord,
    lives.MIRROR,
    secret=Secret("source.secret"),
    tag=240,
    key=str.encode,
)
HELD_BODIES: Final[Table[HeldBody, HeldBody]] = declare_table(
    0xC1,
    "mirror_bodies",
    HeldBody,
    lives.BOOKKEEPING,
    secret=None,
    tag=241,
    key=lambda held: packed(held.owner_id) + held.identity + key_digest(held.key.encode()),
)
LEFTOVERS: Final[Table[int, Leftover]] = declare_table(
    0xC2, "mirror_leftovers", Leftover, lives.BOOKKEEPING, secret=None, tag=242, key=packed
)
# The key is the name of a bucket that was a mirror.
INHERITED_DENIES: Final[Table[str, InheritedDenies]] = declare_table(
    0xC3, "inherited_denies", InheritedDenies, lives.ORIGIN, secret=None, tag=243, key=str.encode
)
