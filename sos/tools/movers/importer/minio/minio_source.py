"""Reads identities and quotas from MinIO's admin API. Secrets stay in memory."""

import io
import re
import zipfile
import zlib
from typing import Any, Final

import msgspec
from msgspec import Struct

from sos.base.errors import SosError
from sos.base.limits import MIB
from sos.config.minio_settings import LDAP, Authority
from sos.shared.signer import Query
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import S3Refused

ENABLED: Final = ("enabled", "on")
EXTERNAL_CLAIMS: Final = frozenset({"ldapUser", "sub", "iss", "roleArn", "policy"})
# `mc admin cluster iam import` stores this for a service account that has its user's rights.
_BLANK_POLICY: Final = {"Version": "", "Statement": None}
_EXPORT_BYTES_MAX: Final = 64 * MIB
# The releases that are known to accept local keys under LDAP: those up to February 2024.
_ACCEPTS_LOCAL_KEYS: Final = re.compile(r"20(1\d|2[0-3]|24-0[12])-")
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

    @property
    def lacks_policy(self) -> bool:
        """Whether it has a policy of its own, and that policy is empty or unknown."""
        policy = self.session_policy or {}
        is_inherited = (self.claims or {}).get("sa-policy") == "inherited-policy"
        return not (is_inherited or policy == _BLANK_POLICY or policy.get("Statement"))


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
    # SOS adds these: why an entry, given as noun and name, must not be imported.
    withheld: dict[tuple[str, str], str] = {}
    notes: list[str] = []

    def has_key(self, name: str) -> bool:
        return name in self.users or name in self.svcaccts


class Quota(Struct, frozen=True):
    quota: int = 0
    size: int = 0  # Newer clients set this field.


class _Service(Struct, frozen=True):
    status: str = ""  # Empty unless the service is configured.


class _Services(Struct, frozen=True):
    ldap: _Service = _Service()


class _Server(Struct, frozen=True):
    version: str = ""  # Empty if the server is offline.


class _Info(Struct, frozen=True):
    services: _Services = _Services()
    servers: list[_Server] = []

    @property
    def locks_out_local_keys(self) -> bool:
        is_old = any(_ACCEPTS_LOCAL_KEYS.match(server.version) for server in self.servers)
        return bool(self.services.ldap.status) and not is_old


def overruled_keys(
    export: Export, authority: Authority, root_user: str, variable: str = ""
) -> dict[tuple[str, str], str]:
    """Return the keys to which ``authority`` denies the rights in ``export``, with the reason."""
    reason = (
        f"MinIO is configured with {authority.subsystem}"
        f"{f' by MINIO_{variable}' if variable else ''}, and {authority.effect}. So a new"
        " conversion or import leaves this key out; once SOS serves, you can create it again"
    )
    entries = [("user", name) for name in export.users]
    entries += (
        ("service account", name)
        for name, account in export.svcaccts.items()
        if not (authority.spares_root and account.parent == root_user)
    )
    return dict.fromkeys(entries, reason)


async def read_export(source: S3Client, root_user: str) -> Export:
    """MinIO also exports the keys that LDAP locks out. They are withheld. Raises: SosError."""
    try:
        export = _parse_export(await _get(source, "export-iam"))
        info = _decode(await _get(source, "info", [("metrics", "false")]), _Info)
    except S3Refused as error:
        raise SosError(
            f"cannot read the identities: {error.cause}; --identities needs a MinIO as"
            " the source, and the keys of its root user"
        ) from error
    if info.locks_out_local_keys:
        return msgspec.structs.replace(export, withheld=overruled_keys(export, LDAP, root_user))
    return export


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
    found = _decode(await _get(source, "get-bucket-quota", [("bucket", bucket)]), Quota)
    return found.size or found.quota


def _decode[T](data: bytes, shape: type[T]) -> T:
    try:
        return msgspec.json.decode(data, type=shape)
    except msgspec.DecodeError as error:
        raise SosError(f"cannot read MinIO's reply: {error}") from error


async def _get(source: S3Client, call: str, query: Query = ()) -> bytes:
    reply = await source.request("GET", "minio", f"admin/v3/{call}", query=query)
    # In another store, the path names an object that any user may have written.
    if "etag" in reply.headers:
        raise SosError(f"{source.endpoint} is not a MinIO: leave out --identities")
    return reply.body
