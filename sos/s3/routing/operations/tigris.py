"""Tigris's headers, which turn operations of the S3 API into operations on snapshots. Pure.

A snapshot's name serves as its version. See docs/reference/admin-api.md.

- ``X-Tigris-Enable-Snapshot`` (CreateBucket): Ignored, because every bucket can have snapshots.
  HeadBucket reports ``true``.
- ``X-Tigris-Snapshot: true[; name=NAME]`` (CreateBucket): Creates a snapshot.
- ``X-Tigris-Snapshot: BUCKET`` (ListBuckets): Lists snapshots.
- ``X-Tigris-Snapshot-Version`` (The reads of an alias, DeleteBucket): Reads or deletes the
  snapshot.
- ``X-Tigris-Fork-Source-Bucket``, ``X-Tigris-Fork-Source-Bucket-Snapshot`` (CreateBucket): Forks,
  and answers when the fork is complete.

Unlike at Tigris, a version is the snapshot's name and not a timestamp, so names must be unique and
follow SOS's rules. A fork does not record its source, so ``list_forks`` fails and
``get_bucket_info`` names none. To presign a read of the past, use the alias.
"""

import re
from collections.abc import Callable
from copy import replace
from typing import Final

from sos.base.names.bucket_names import is_bucket_name
from sos.s3.errors import FeatureNotImplemented, InvalidArgument, InvalidBucketName, NoSuchBucket
from sos.s3.protocol.body_plan import has_body
from sos.s3.routing.declaration import DECLARED, Request, Resource, declare
from sos.s3.routing.operations.bucket_snapshots import (
    CreateSnapshot,
    DeleteSnapshot,
    ForkBucket,
    ListSnapshots,
    SnapshotOperation,
    parse_snapshot_name,
)
from sos.s3.routing.operations.common import plan_configuration
from sos.s3.routing.unsupported_headers import TIGRIS_ENABLE

TIGRIS_VERSION: Final = "x-tigris-snapshot-version"
_SNAPSHOT: Final = "x-tigris-snapshot"
_SOURCE: Final = "x-tigris-fork-source-bucket"
_SOURCE_VERSION: Final = "x-tigris-fork-source-bucket-snapshot"
_CREATION: Final = re.compile(r"true(?: *; *name=(.*))?")


def _parse_create(request: Request) -> CreateSnapshot:
    text = request.headers[_SNAPSHOT]
    found = _CREATION.fullmatch(text)
    if found is None:
        raise InvalidArgument(_SNAPSHOT, text, message="Expected true, or true; name=NAME.")
    name = parse_snapshot_name("name", found[1]) if found[1] else ""
    return CreateSnapshot(bucket=request.bucket, name=name)


def _parse_delete(request: Request) -> DeleteSnapshot:
    name = parse_snapshot_name(TIGRIS_VERSION, request.headers[TIGRIS_VERSION])
    return DeleteSnapshot(bucket=request.bucket, name=name)


def _parse_list(request: Request) -> ListSnapshots:
    for name in request.params.keys() & {"prefix", "max-buckets", "bucket-region"}:
        raise FeatureNotImplemented(name)
    after = request.params.get("continuation-token", "")
    return ListSnapshots(bucket=request.headers[_SNAPSHOT], after=after)


def _parse_fork(request: Request) -> ForkBucket:
    headers = request.headers
    if not is_bucket_name(request.bucket):
        raise InvalidBucketName(request.bucket)
    version = headers.get(_SOURCE_VERSION)
    snapshot = None if version is None else parse_snapshot_name(_SOURCE_VERSION, version)
    return ForkBucket(bucket=headers[_SOURCE], target=request.bucket, snapshot=snapshot)


def _declare(
    operation: type[SnapshotOperation],
    method: str,
    parser: Callable[[Request], SnapshotOperation],
    *headers: str,
) -> None:
    """Add a route with the same permissions to ``operation``. The first header selects it."""

    def parse(request: Request) -> SnapshotOperation:
        for name in ("x-amz-acl", "x-amz-object-ownership", "x-amz-bucket-object-lock-enabled"):
            if request.headers.get(name, "false").lower() not in ("false", "private"):
                raise FeatureNotImplemented(name)
        parsed = parser(request)
        if not is_bucket_name(parsed.bucket):
            raise NoSuchBucket(parsed.bucket)
        body = plan_configuration(request) if has_body(request.headers) else None
        return replace(parsed, expected_owner=request.expected_owner, body=body)

    native = next(declaration for declaration in DECLARED if declaration.operation is operation)
    declare(
        replace(
            native,
            method=method,
            resource=Resource.SERVICE if operation is ListSnapshots else Resource.BUCKET,
            selector="",
            when=lambda head: headers[0] in head.headers,
            parameters=(),
            headers=frozenset(headers),
            parse=parse,
            # The path of a fork names its target, so the log needs the source too.
            audit=(*native.audit, "bucket") if operation is ForkBucket else native.audit,
        )
    )


_declare(CreateSnapshot, "PUT", _parse_create, _SNAPSHOT, TIGRIS_ENABLE)
_declare(DeleteSnapshot, "DELETE", _parse_delete, TIGRIS_VERSION)
_declare(ListSnapshots, "GET", _parse_list, _SNAPSHOT)
_declare(ForkBucket, "PUT", _parse_fork, _SOURCE, _SOURCE_VERSION, TIGRIS_ENABLE)
