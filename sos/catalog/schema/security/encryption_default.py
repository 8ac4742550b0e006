"""The stored forms of a bucket's encryption configuration and of the cluster-wide default. Pure."""

from typing import Final, NamedTuple, Self

from msgspec import Struct

# A gateway trusts the defaults in its view for this long after it began a read barrier. A call that
# sets a default waits longer than that before it returns, so that every later write sees it.
DEFAULT_LEASE_S: Final = 0.2
DEFAULT_WAIT_S: Final = 0.25
_KMS_MARK: Final = b"kms:"


class BucketEncryption(NamedTuple):
    """The options of a configuration. Every configuration makes SSE-S3 the bucket's default.

    ``has_bucket_key`` is only reported back. With ``is_kms``, the default is labelled ``aws:kms``.
    ``kms_key_id`` is the client's spelling of the store's key, or "". It selects nothing, and is
    kept because tools such as Terraform compare it with what they sent.
    """

    has_bucket_key: bool
    blocks_customer_keys: bool
    is_kms: bool = False
    kms_key_id: str = ""

    def pack(self) -> bytes:
        """Return the stored form: two digits, and then any KMS key id after a mark."""
        digits = b"%d%d" % (self.has_bucket_key, self.blocks_customer_keys)
        return digits + _KMS_MARK + self.kms_key_id.encode() if self.is_kms else digits

    @classmethod
    def unpack(cls, stored: bytes) -> Self:
        """Decode the stored form. This never fails, because apply calls it."""
        _, mark, key_id = stored.partition(_KMS_MARK)
        return cls(
            stored[:1] == b"1", stored[1:2] == b"1", bool(mark), key_id.decode(errors="replace")
        )


class ClusterEncryption(Struct, frozen=True, kw_only=True):
    """The cluster-wide default, which has a row only while it is on."""

    since_index: int
