"""Reads identities and quotas from MinIO's admin API. Secrets stay in memory."""

from __future__ import annotations

import io
import zipfile
import zlib
from typing import Any, Final

import msgspec
from msgspec import Struct

from sos.base.errors import SosError
from sos.base.limits import MIB
from sos.s3.auth.signer import Query
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import S3Refused

EXTERNAL_CLAIMS: Final = frozenset({"ldapUser", "sub", "iss", "roleArn", "policy"})
_EXPORT_BYTES_MAX: Final = 64 * MIB
_FORMAT_ERRORS: Final = (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, ValueError)


class User(Struct, frozen=True, rename="camel"):
    status: str
    secret_key: str = ""


class Group(Struct, frozen=True):
    status: str
    members: list[str] | None = None


class ServiceAccount(Struct, frozen=True, rename="camel"):
    parent: str
    secret_key: str
    status: str
    session_policy: dict[str, Any] | None
    claims: dict[str, Any] | None  # MinIO 2023.08 exports neither these nor the expiration.
    expiration: str | None = None
    name: str = ""
    description: str = ""


class Attachment(Struct, frozen=True):
    policy: str = ""

    @property
    def names(self) -> list[str]:
        return [name.strip() for name in self.policy.split(",") if name.strip()]


class Export(Struct, frozen=True, forbid_unknown_fields=True):
    """The files of `mc admin cluster iam export`. An unknown file could hold restrictions."""

    policies: dict[str, dict[str, Any]]
    users: dict[str, User]
    groups: dict[str, Group]
    svcaccts: dict[str, ServiceAccount]
    user_mappings: dict[str, Attachment]
    group_mappings: dict[str, Attachment]
    stsuser_mappings: dict[str, Attachment] = {}
    # Only a volume has these: why an entry, given as noun and name, must not be imported.
    withheld: dict[tuple[str, str], str] = {}
    notes: list[str] = []


class Quota(Struct, frozen=True):
    quota: int = 0
    size: int = 0  # Newer clients set this field.


async def read_export(source: S3Client) -> Export:
    """Raises: SosError."""
    try:
        return _parse_export(await _get(source, "export-iam"))
    except S3Refused as error:
        raise SosError(
            f"cannot read the identities: {error.without_advice}; --identities needs a MinIO as"
            " the source, and the keys of its root user"
        ) from error


def _parse_export(data: bytes) -> Export:
    files = {}
    try:
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            if sum(entry.file_size for entry in archive.infolist()) > _EXPORT_BYTES_MAX:
                raise SosError(f"MinIO's IAM export exceeds {_EXPORT_BYTES_MAX // MIB} MiB")
            for entry in archive.infolist():
                name = entry.filename.removeprefix("iam-assets/").removesuffix(".json")
                with archive.open(entry) as file:
                    content = msgspec.json.decode(file.read(entry.file_size))
                if content or name in Export.__struct_fields__:
                    files[name] = content
        return msgspec.convert(files, Export)
    except _FORMAT_ERRORS as error:
        raise SosError(f"cannot read MinIO's IAM export: {error}") from error


async def read_quota(source: S3Client, bucket: str) -> int:
    """Return a bucket's limit in bytes, or 0 if it has none. Raises: SosError."""
    data = await _get(source, "get-bucket-quota", [("bucket", bucket)])
    try:
        found = msgspec.json.decode(data, type=Quota)
    except msgspec.DecodeError as error:
        raise SosError(f"cannot read MinIO's reply: {error}") from error
    return found.size or found.quota


async def _get(source: S3Client, call: str, query: Query = ()) -> bytes:
    reply = await source.request("GET", "minio", f"admin/v3/{call}", query=query)
    # In another store, the path names an object that any user may have written.
    if "etag" in reply.headers:
        raise SosError(f"{source.endpoint} is not a MinIO: leave out --identities")
    return reply.body
