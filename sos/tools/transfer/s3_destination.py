"""A destination under a prefix of a bucket. It needs only PUT, GET, DELETE and ListObjectsV2.

Listings do not show the archive tiers of Intelligent-Tiering, so a backup cannot warn about packs
in those tiers. Only a read of such a pack fails.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Final
from urllib.parse import unquote_plus

from sos.tools.transfer.destination import (
    DestinationDenied,
    DestinationError,
    DestinationFull,
    FileArchived,
    FileMissing,
    StoredFile,
    check_name,
)
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import CredentialsExpired, S3ClientError, S3Refused, XmlElement

_ARCHIVE_CLASSES: Final = ("GLACIER", "DEEP_ARCHIVE")
_FILE_BYTES_MAX: Final = 1024**3  # Far above the size of any file of a backup.


class S3Destination:
    """Implements ``Destination``. ``prefix`` is empty or ends with a slash."""

    def __init__(self, client: S3Client, bucket: str, prefix: str) -> None:
        self.location = f"s3://{bucket}/{prefix}".rstrip("/")
        self._client = client
        self._bucket = bucket
        self._prefix = prefix
        self._has_version_ids = False

    async def put(self, name: str, data: bytes) -> None:
        with self._reporting(name):
            reply = await self._client.request("PUT", self._bucket, self._key(name), body=data)
        self._has_version_ids = reply.headers.get("x-amz-version-id", "null") != "null"

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        headers = {}
        if offset or size:
            headers["range"] = f"bytes={offset}-{offset + size - 1 if size else ''}"
        key = self._key(name)
        with self._reporting(name):
            try:
                reply = await self._client.request(
                    "GET", self._bucket, key, headers=headers, reply_bytes_max=_FILE_BYTES_MAX
                )
            except S3Refused as error:
                if error.status == 416:  # The file ends before ``offset``.
                    return b""
                raise
        # A store may ignore the range and send the whole file.
        return (reply.body if reply.status == 206 else reply.body[offset:])[:size]

    async def list(self, folder: str = "") -> AsyncIterator[StoredFile]:
        query = {"list-type": "2", "encoding-type": "url", "prefix": self._prefix + folder}
        while True:
            with self._reporting(folder):
                reply = await self._client.request("GET", self._bucket, query=[*query.items()])
                page = reply.xml("ListBucketResult")
            is_encoded = page.findtext("EncodingType") == "url"
            for entry in page.iterfind("Contents"):
                file = self._parse_entry(entry, is_encoded=is_encoded)
                if file.name and not file.name.endswith("/"):  # Consoles store folders as objects.
                    yield file
            if page.findtext("IsTruncated") != "true":
                return
            token = page.findtext("NextContinuationToken")
            if not token or token == query.get("continuation-token"):
                raise DestinationError(f"cannot list {self.location}: the listing does not advance")
            query["continuation-token"] = token

    async def delete(self, name: str) -> None:
        try:
            with self._reporting(name):
                await self._client.request("DELETE", self._bucket, self._key(name))
        except FileMissing:
            return

    async def keeps_deleted_files(self) -> bool:
        try:
            reply = await self._client.request("GET", self._bucket, query=[("versioning", "")])
            status = reply.xml("VersioningConfiguration").findtext("Status")
        except S3ClientError as error:
            # A version id is weaker evidence, because some stores without versions send one.
            return isinstance(error, S3Refused) and error.status == 403 and self._has_version_ids
        return status in ("Enabled", "Suspended")

    def _key(self, name: str) -> str:
        return self._prefix + check_name(name)

    def _parse_entry(self, entry: XmlElement, *, is_encoded: bool) -> StoredFile:
        key = entry.findtext("Key") or ""
        try:
            size = int(entry.findtext("Size") or "")
            modified = datetime.fromisoformat(entry.findtext("LastModified") or "")
        except ValueError as error:
            raise DestinationError(
                f"cannot list {self.location}: the entry for {key!r} lacks a valid size or time"
            ) from error
        name = (unquote_plus(key) if is_encoded else key).removeprefix(self._prefix)
        is_archived = entry.findtext("StorageClass") in _ARCHIVE_CLASSES
        return StoredFile(name, size, round(modified.timestamp() * 1000), is_archived)

    @contextmanager
    def _reporting(self, name: str) -> Iterator[None]:
        try:
            yield
        except S3Refused as error:
            if error.code == "NoSuchKey":
                raise FileMissing(f"{self.location}/{name} is missing") from error
            if error.code == "InvalidObjectState":
                raise FileArchived(
                    f"{self.location}/{name} is archived, so it cannot be read now: restore the"
                    f" archived files of {self.location} in that store (RestoreObject), and run"
                    " the command again"
                ) from error
            if error.is_full:
                raise DestinationFull(
                    f"{error}; the destination is full: free space, for example with"
                    " `sos backup prune`"
                ) from error
            if error.code in ("AccessDenied", "MethodNotAllowed"):
                raise DestinationDenied(str(error)) from error
            raise DestinationError(str(error)) from error
        except (S3ClientError, CredentialsExpired) as error:
            raise DestinationError(str(error)) from error
