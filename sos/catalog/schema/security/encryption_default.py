"""The stored forms of a bucket's encryption configuration and of the cluster-wide default. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple, Self

from sos.base.values import value

# A gateway trusts the defaults in its view for this long after it began a read barrier. A call that
# sets a default waits longer than that before it returns, so that every later write sees it.
DEFAULT_LEASE_S: Final = 0.2
DEFAULT_WAIT_S: Final = 0.25


class BucketEncryption(NamedTuple):
    """The options of a configuration. Every configuration makes SSE-S3 the bucket's default.

    ``has_bucket_key`` is only reported back: as in AWS, it has no meaning for SSE-S3.
    """

    has_bucket_key: bool
    blocks_customer_keys: bool

    def pack(self) -> bytes:
        """Return the stored form, which has one digit for each option."""
        return b"%d%d" % self

    @classmethod
    def unpack(cls, stored: bytes) -> Self:
        """Decode the stored form. This never fails, because apply calls it."""
        return cls(stored[:1] == b"1", stored[1:2] == b"1")


@value()
class ClusterEncryption:
    """The cluster-wide default, which has a row only while it is on."""

    since_index: int
