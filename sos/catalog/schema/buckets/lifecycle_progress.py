"""The position of a bucket's lifecycle scan, from which the next leader continues. Pure."""

from msgspec import Struct


class LifecycleProgress(Struct, frozen=True, kw_only=True):
    """The position of a scan. It decides when a key is examined, but never what expires."""

    # A digest of the bucket's id and rules. The scan starts again if either changes.
    rules_digest: bytes
    day: int  # When the scan began, in days since 1970.
    after_key: str | None  # All keys up to this one are done. None once the scan is complete.
