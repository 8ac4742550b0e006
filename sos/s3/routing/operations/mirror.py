"""The operations by which a mirror reads its source. See docs/reference/admin-api.md. Pure.

Arguments go in the query, and the optional ones are in brackets below. Answers have the type
``application/vnd.sos.mirror.v1``. Except for bodies, they are the MessagePack arrays of
``sos/service/mirror/messages.py``.

- ``GET /?sos-mirror``: The buckets that the key may mirror, in any account, and which are empty or
  mirrors. Also the others that it may know, with the reason, and whether it is the root key.
- ``POST /BUCKET?sos-mirror`` (``mirror``, ``x-level``, [``lineage``], [``base``], [``wait-s``],
  [``lease-s``], [``x-revision``], [``x-describe``]): A snapshot's number and time, the first
  differences from ``base``, and a digest of the bucket's protection.
- ``GET /BUCKET?sos-mirror`` (``mirror``, ``x-level``, ``lineage``, ``snapshot``, [``base``],
  [``cursor``], [``limit``], [``bodies``]): A page of differences, or without ``base`` of all
  objects in key order.
- ``GET /BUCKET?sos-mirror-body`` (``mirror``, ``lineage``, ``snapshot``, ``key``, [``start``]): The
  stored bytes of all parts, from the offset ``start``.
- ``GET /BUCKET?sos-mirror-digest`` (``mirror``, ``lineage``, ``snapshot``, ``key``, [``start``]):
  The SHA-256 of up to 32 MiB of those bytes, from ``start``.
- ``GET /BUCKET?sos-mirror-inventory`` ([``cursor``] or [``key``]): For ``sos mirror verify``:
  checksums of up to 500 current objects, or of one. It uses no snapshot.
- ``POST /BUCKET?sos-mirror-release`` (``mirror``): 204, after deleting the caller's snapshots for
  this mirror.

- ``mirror`` is an id that the target chooses. ``base`` is the last snapshot that it has applied,
  and ``lineage`` came with that snapshot.
- If no object has changed, ``POST ?sos-mirror`` waits up to ``wait-s`` seconds (at most 20), and
  then returns ``base``.
- ``x-revision`` is the digest that the target knows. If the source's differs, the wait ends, and
  the answer describes the protection and the bucket's users. Users do not change the digest, so a
  target sends ``none`` once a minute, and for ``sos mirror wait``.
- With ``x-describe=1``, the source only describes the protection and the users. It takes no
  snapshot, and the answer's snapshot is 0.
- ``x-level`` is a feature level that all members of the target support. The source refuses a target
  below level 21.
- A page ends after 1,000 keys or about 4 MiB, and can be empty. It includes bodies of up to 16 KiB,
  unless ``bodies`` is 0 or the key had the same body at ``base``. It also omits a shared body above
  1 KiB that is older than ``base``.
- Objects that share their stored bytes have the same *origin*, so a target fetches them once.
  Separate bodies with equal bytes agree in the first 6 bytes of their origins, which is only a
  hint.
"""

from typing import Final

from msgspec import Struct

from sos.base.limits import LIST_KEYS_MAX
from sos.catalog.schema.mirroring.mirror_leases import LEASE_S_MAX
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Resource, declare
from sos.s3.routing.operations.bucket_snapshots import (
    SNAPSHOT_ACTIONS,
    Arguments,
    SnapshotOperation,
    declare_route,
    number_parser,
    parse_key_argument,
    parse_snapshot_name,
)
from sos.service.mirror.messages import WAIT_S_MAX

MIRROR_BUCKET: Final = "sos:mirrorbucket"
SOS_ACTIONS: Final = (*SNAPSHOT_ACTIONS, MIRROR_BUCKET)


class ListMirrorBuckets(Struct, frozen=True, kw_only=True):
    """The handler authorizes each bucket."""


class MirrorOperation(SnapshotOperation, frozen=True, kw_only=True):
    mirror: str = ""
    lineage: str = ""
    base: int = 0
    revision: str = ""
    target_level: int = 0


class OpenMirrorRound(MirrorOperation, frozen=True, kw_only=True):
    wait_s: int = 0
    lease_s: int = LEASE_S_MAX
    only_describes: int = 0


class GetMirrorPage(MirrorOperation, frozen=True, kw_only=True):
    snapshot: int
    cursor: str = ""
    limit: int = LIST_KEYS_MAX
    bodies: int = 1


class GetMirrorBody(MirrorOperation, frozen=True, kw_only=True):
    snapshot: int
    object_key: str
    start: int = 0


class GetMirrorDigest(GetMirrorBody, frozen=True, kw_only=True): ...


class GetMirrorInventory(MirrorOperation, frozen=True, kw_only=True):
    cursor: str = ""
    object_key: str = ""


class ReleaseMirror(MirrorOperation, frozen=True, kw_only=True): ...


_ARGUMENTS: Final[Arguments] = {
    "base": ("base", number_parser()),
    "bodies": ("bodies", number_parser(most=1)),
    "cursor": ("cursor", parse_key_argument),
    "key": ("object_key", parse_key_argument),
    "lease-s": ("lease_s", number_parser(1, LEASE_S_MAX)),
    "limit": ("limit", number_parser(1, LIST_KEYS_MAX)),
    "lineage": ("lineage", parse_key_argument),
    "mirror": ("mirror", parse_snapshot_name),
    "snapshot": ("snapshot", number_parser(1)),
    "start": ("start", number_parser()),
    "wait-s": ("wait_s", number_parser(most=WAIT_S_MAX)),
    "x-describe": ("only_describes", number_parser(most=1)),
    "x-level": ("target_level", number_parser()),
    "x-revision": ("revision", parse_key_argument),
}


def _declare(operation: type[MirrorOperation], route: str) -> None:
    declare_route(_ARGUMENTS, operation, route, MIRROR_BUCKET, task="mirror a bucket")


_declare(
    OpenMirrorRound,
    "POST sos-mirror mirror [lineage] [base] [wait-s] [lease-s] [x-revision] [x-describe]"
    " [x-level]",
)
_declare(
    GetMirrorPage,
    "GET sos-mirror mirror lineage snapshot [base] [cursor] [limit] [bodies] [x-level]",
)
_declare(GetMirrorBody, "GET sos-mirror-body mirror lineage snapshot key [start]")
_declare(GetMirrorDigest, "GET sos-mirror-digest mirror lineage snapshot key [start]")
_declare(GetMirrorInventory, "GET sos-mirror-inventory [cursor] [key]")
# Not a DELETE, which a server that ignores the query would take for DeleteBucket.
_declare(ReleaseMirror, "POST sos-mirror-release mirror")
declare(
    Declaration(
        operation=ListMirrorBuckets,
        method="GET",
        resource=Resource.SERVICE,
        selector="sos-mirror",
        parse=lambda _: ListMirrorBuckets(),
        actions=(),
        key_level=KeyLevel.ADMIN,
        key_scope=KeyScope.ACCOUNT,
        admin_task="mirror a bucket",
    )
)
