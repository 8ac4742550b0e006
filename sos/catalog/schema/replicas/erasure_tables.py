"""The tables that say which blobs can be erasure-coded. Pure."""

from typing import Final

from msgspec import Struct

from sos.catalog.schema import keys, lives
from sos.catalog.schema.model import BlobRecord
from sos.catalog.schema.replicas.erasure import ENCODED_BYTES_MIN, AgeMarks
from sos.catalog.schema.tables import Table, declare_table, state_key


class Encodable(Struct, frozen=True, kw_only=True):
    """The totals of the index of encodable blobs, whatever their age and the cluster's scheme."""

    blob_count: int = 0
    size_bytes: int = 0
    # While the backfill runs, the id of the last visited blob. None once every blob is visited.
    position: bytes | None = b""
    min_bytes: int = ENCODED_BYTES_MIN

    def admits(self, record: BlobRecord) -> bool:
        """Return whether a blob is large enough to be encoded, replicated and not exempt."""
        return record.size_bytes >= self.min_bytes and record.is_replicated and not record.is_exempt


class Exemption(Struct, frozen=True):
    """A bucket opted out of erasure coding at log ``index``."""

    index: int


# This table has one row from feature level 13 on.
ENCODABLE: Final[Table[None, Encodable]] = declare_table(
    0x8D, "encodable", Encodable, lives.LOCAL, secret=None, tag=201, key=state_key
)
# The key is the blob id. The rows have no body.
ENCODABLE_BLOBS: Final = keys.table_prefix(0x8E, "encodable_blobs", lives.LOCAL, secret=None)
AGE_MARKS: Final[Table[None, AgeMarks]] = declare_table(
    0x8B, "age_marks", AgeMarks, lives.LOCAL, secret=None, tag=203, key=state_key
)
# The key is the name of a bucket.
EXEMPT_BUCKETS: Final[Table[str, Exemption]] = declare_table(
    0x8F, "exempt_buckets", Exemption, lives.EXEMPTION, secret=None, tag=202, key=str.encode
)
