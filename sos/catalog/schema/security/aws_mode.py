"""Records that a store with a master key has run in AWS mode. Pure.

That mode refuses ``aws:kms`` objects to anonymous clients, so their owners may rely on it in a
public bucket. The record keeps the rule in force after a change to MinIO mode, and after a restore.
"""

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.shared.since import Since


class AwsMode(Struct, frozen=True, kw_only=True):
    """The row, which is never changed or deleted."""

    since_index: int


@Since(LEVEL_SAFE_DEFAULTS)
class RecordAwsMode(Struct, frozen=True, kw_only=True):
    """Create the row, unless it exists."""
