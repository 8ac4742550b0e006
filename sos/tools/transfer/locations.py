"""Opens the destination that a command-line argument names."""

import os
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final

from sos.base.errors import StartRefused
from sos.base.names.bucket_names import is_s3_url, split_bucket_path
from sos.host.imports import preload
from sos.host.storage.volumes import missing_mount
from sos.tools.transfer.destination import Destination
from sos.tools.transfer.directory_destination import DirectoryDestination
lazy from sos.tools.transfer.pooled_transport import PooledTransport
lazy from sos.tools.transfer.s3_client import S3Client
lazy from sos.tools.transfer.s3_destination import S3Destination
lazy from sos.tools.transfer.s3_settings import settings_from_environment

_PREFIX_BYTES_MAX: Final = 800  # Leaves room for a file's name in a key of 1024 bytes.
# Other stores allow more names than SOS does.
_BUCKET: Final = re.compile(r"[\w-][\w.-]{0,254}", re.ASCII)
# Also matches a mistyped URL such as s3:/bucket, which must not become a local directory.
_ANY_URL: Final = re.compile(r"s3:|[a-z][a-z0-9+.-]+:/", re.IGNORECASE)


@asynccontextmanager
async def open_destination(
    location: str,
    *,
    endpoint: str | None = None,
    profile: str = "",
    environ: Mapping[str, str] = os.environ,
) -> AsyncIterator[Destination]:
    """Open a directory or ``s3://BUCKET[/PREFIX]``. ``endpoint`` and ``profile`` are the flags.

    Nothing is read or written yet. The first ``put`` creates a missing directory, but no bucket.

    Raises: StartRefused.
    """
    bucket, path = split_bucket_path(location)
    if not (is_s3_url(location) and _BUCKET.fullmatch(bucket)):
        if not location or _ANY_URL.match(location):
            raise StartRefused(
                f"{location!r} is not a backup location: give a directory or s3://BUCKET/PREFIX,"
                " and the address of an S3 store with --endpoint"
            )
        if endpoint or profile:
            raise StartRefused(
                f"{'--endpoint' if endpoint else '--profile'} does not apply to the directory"
                f" {location!r}: write s3://BUCKET/PREFIX"
            )
        # Backups below a bare mount point are refused for reading too, because they are not the
        # ones that the user means.
        if problem := missing_mount(location):
            raise StartRefused(f"the backup location {location!r} {problem}: mount it")
        yield DirectoryDestination(location)
        return
    prefix = path.strip("/")
    if not prefix.isprintable() or len(prefix.encode()) > _PREFIX_BYTES_MAX:
        raise StartRefused(
            f"the prefix of an S3 location must be text of at most {_PREFIX_BYTES_MAX} bytes"
        )
    # These modules take 10 MiB, which a backup to a directory may lack in its node's container.
    preload(["sos.tools.transfer.pooled_transport", "sos.tools.transfer.s3_client"])
    settings = settings_from_environment(
        endpoint, environ, transport=PooledTransport, profile_flag=profile
    )
    async with S3Client(settings) as client:
        yield S3Destination(client, bucket, f"{prefix}/" if prefix else "")
