"""Refuses headers that ask for a feature which SOS lacks. Pure.

Ignoring a condition, a lock, an ACL or an encryption header could lose or expose data, so each gets
a 501 that names it.
"""

from collections.abc import Mapping
from typing import Final

from sos.s3.errors import FeatureNotImplemented
from sos.s3.http.head import PLAIN_NAMES
from sos.s3.protocol.metadata import META_PREFIX

# SDKs describe a body with these by default. Parsers must read them whatever ``has_options`` says.
CONTENT_NAMES: Final = frozenset(
    {
        *("content-encoding", "content-md5", "range", "transfer-encoding", "x-amz-checksum-mode"),
        *("x-amz-checksum-crc32", "x-amz-checksum-crc32c", "x-amz-checksum-crc64nvme"),
        *("x-amz-decoded-content-length", "x-amz-sdk-checksum-algorithm", "x-amz-trailer"),
    }
)
_NO_OPTIONS: Final = PLAIN_NAMES | CONTENT_NAMES
_REFUSED: Final = frozenset({"x-amz-write-offset-bytes", "x-amz-mfa", "x-amz-bucket-namespace"})
# With this value, a refused header asks for what SOS does anyway.
_DEFAULTS: Final = {"x-amz-bucket-namespace": "global", "x-amz-object-lock-event-hold": "OFF"}
_REFUSED_PREFIXES: Final = (
    "x-amz-server-side-encryption",
    "x-amz-copy-source-server-side-encryption",
    "x-amz-grant-",
    "x-amz-object-lock-",
    "x-amz-bypass-governance-",
    "x-amz-if-",
    "x-amz-object-if-",
    "x-amz-rename-",
    "x-amz-website-redirect-location",
)
# MinIO's extensions are refused, except these two, each on its own bucket operation. SOS ignores
# them, and its answer stays correct: deleting a bucket that has objects is a 409 BucketNotEmpty.
FORCE_CREATE: Final = frozenset({"x-minio-force-create"})
FORCE_DELETE: Final = frozenset({"x-minio-force-delete"})
# Tigris's extensions change what an operation means: DeleteBucket can delete only a snapshot. They
# are refused unless the operation handles them, except these, which need no handling.
_HARMLESS_TIGRIS: Final = frozenset(
    {"x-tigris-consistent", "x-tigris-force-delete", "x-tigris-regions"}
)
TIGRIS_ENABLE: Final = "x-tigris-enable-snapshot"  # Every bucket can have snapshots.
_AUTO_EXTRACT: Final = "x-amz-meta-snowball-auto-extract"


def refuse_headers(headers: Mapping[str, str], accepted: frozenset[str]) -> bool:
    """Refuse unsupported headers, and return whether any header may be an option.

    Options are the ``If-*``, ``x-amz-*`` and ``x-sos-*`` headers, except for user metadata and
    ``CONTENT_NAMES``. ``accepted`` lists the headers that the operation's parser handles.

    Raises: NotImplemented.
    """
    if _NO_OPTIONS.issuperset(headers):
        return False
    has_options = False
    for name in headers:
        if name in _NO_OPTIONS or name.startswith(META_PREFIX):
            continue
        has_options = has_options or name.startswith(("if-", "x-amz-", "x-sos-"))
        if name.startswith("x-amz-"):
            if _DEFAULTS.get(name) == headers[name]:
                continue
            if name in _REFUSED or (name.startswith(_REFUSED_PREFIXES) and name not in accepted):
                raise FeatureNotImplemented(name)
        elif name.startswith("if-"):
            if name not in accepted:
                raise FeatureNotImplemented(name)
        elif name.startswith("x-tigris-"):
            if name not in _HARMLESS_TIGRIS and name not in accepted:
                raise FeatureNotImplemented(name)
        elif (
            name.startswith("x-minio-")
            and name not in accepted
            and headers[name].lower() not in ("", "false")
        ):
            raise FeatureNotImplemented(name)
    return has_options


def refuse_auto_extract(headers: Mapping[str, str]) -> None:
    """Refuse an archive that MinIO would unpack. To AWS the header is ordinary metadata."""
    if headers.get(_AUTO_EXTRACT, "").lower() == "true":
        raise FeatureNotImplemented(_AUTO_EXTRACT)
