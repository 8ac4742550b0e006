"""Reads the settings of buckets and of the server from a stopped MinIO's ``.minio.sys``."""

import re
import struct
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from copy import replace
from typing import Final

import msgspec
from msgspec import Struct

from sos.base.crypto.minio_encryption import decrypt_file
from sos.base.errors import SosError
from sos.base.text.redaction import repr_without
from sos.config.minio_settings import NO_VARIABLES, MinioSettings, Target
from sos.tools.movers.importer.minio.minio_source import Quota

_BUCKET_HEADER: Final = b"\x01\x00\x01\x00"  # The format and its version.
_SELECTORS: Final = {
    "PolicyConfigJSON": "policy",
    "NotificationConfigXML": "notification",
    "LifecycleConfigXML": "lifecycle",
    "ObjectLockConfigXML": "object-lock",
    "VersioningConfigXML": "versioning",
    "EncryptionConfigXML": "encryption",
    "TaggingConfigXML": "tagging",
    "ReplicationConfigXML": "replication",
}
# Before .metadata.bin, each setting had a file. A later entry overrides an earlier one.
FORMER_FILES: Final = {
    "policy.json": "policy",
    "notification.xml": "notification",
    "lifecycle.xml": "lifecycle",
    "object-lock-enabled.json": "object-lock",
    "object-lock.xml": "object-lock",
    "bucket-encryption.xml": "encryption",
    "tagging.xml": "tagging",
    "replication.xml": "replication",
    "quota.json": "quota",
}
_LOCKED: Final = (
    b'<ObjectLockConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
    b"<ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"
)
_VERSIONED: Final = (
    b'<VersioningConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
    b"<Status>Enabled</Status></VersioningConfiguration>"
)
# Remote targets act only through replication rules, which the importer reports.
_BOOKKEEPING: Final = re.compile(r"Name|.*UpdatedAt|BucketTargetsConfig(Meta)?JSON")
_UPDATE_TIME: Final = re.compile(rb"<ExpiryUpdatedAt>[^<]*</ExpiryUpdatedAt>")  # GET omits it.
_FEATURE_FILES: Final = {"config/tier-config": "tiers", "config/site-repl": "site replication"}


class SystemFiles(Struct, frozen=True, kw_only=True):
    """The files below ``.minio.sys``. Every call blocks, and raises SosError on damage."""

    read: Callable[[str], bytes | None]
    list: Callable[[str], Iterable[str]]  # The whole paths below a folder, damaged ones included.
    kms_key: str = ""  # The text of MINIO_KMS_SECRET_KEY.
    root_login: str = ""  # MinIO's root user, as USER:PASSWORD.

    __repr__ = repr_without("kms_key", "root_login")

    def decrypt(self, path: str) -> bytes | None:
        """Return a text file, or None if it is absent."""
        data = self.read(path)
        return data and decrypt_file(path, data, kms_key=self.kms_key, root_login=self.root_login)

    def decode[T](self, path: str, shape: type[T]) -> T | None:
        """Return a JSON file, or None if it is absent. Errors show no values of the file."""
        if (data := self.decrypt(path)) is None:
            return None
        try:
            return msgspec.json.decode(data, type=shape)
        except (ValueError, RecursionError) as error:
            raise SosError(f".minio.sys/{path} is in an unknown format ({error})") from error


class BucketDocuments(Struct, frozen=True, kw_only=True):
    documents: dict[str, bytes] = {}  # As a GET of each selector answers.
    created_ms: int | None = None
    quota_bytes: int = 0
    not_carried: list[str] = []  # Messages for the report.
    notes: list[str] = []


def effective_documents(files: SystemFiles, bucket: str) -> BucketDocuments:
    """Return the settings that MinIO applies, also from its former files. Raises: SosError."""
    folder = f"buckets/{bucket}/"
    found = bucket_documents(files, bucket)
    if files.read(folder + ".metadata.bin") is None:
        return _former_documents(files, folder)
    # A MinIO that applies a former file also deletes it, so those that remain had no effect.
    notes = []
    for name in FORMER_FILES:
        with suppress(SosError):
            if files.read(folder + name):
                notes.append(f"its old {name} is ignored, as in MinIO, which has newer settings")
    return replace(found, notes=notes)


def _former_documents(files: SystemFiles, folder: str) -> BucketDocuments:
    documents = {}
    quota = Quota()
    not_carried = []
    for name, selector in FORMER_FILES.items():
        try:
            if name == "quota.json":
                quota = files.decode(folder + name, Quota) or quota
            elif name == "object-lock-enabled.json":
                if files.read(folder + name) == b'{"x-amz-bucket-object-lock-enabled":true}':
                    documents[selector] = _LOCKED
            elif body := files.read(folder + name):
                documents[selector] = body
        except SosError as error:
            not_carried.append(f"cannot read its {name} ({error}): once SOS serves, set it again")
    if "object-lock" in documents:
        documents["versioning"] = _VERSIONED
    return BucketDocuments(documents=documents, quota_bytes=quota.quota, not_carried=not_carried)


def bucket_documents(files: SystemFiles, bucket: str) -> BucketDocuments:
    """Read .metadata.bin. Raises: SosError, because the bucket would lack its locks and policy."""
    try:
        data = files.read(f"buckets/{bucket}/.metadata.bin")
        return BucketDocuments() if data is None else _parse_bucket(data)
    except (SosError, ValueError, RecursionError, struct.error) as error:
        raise SosError(
            f"cannot read the bucket's settings in .minio.sys/buckets/{bucket}/.metadata.bin"
            f" ({error}): restore that from a backup, or, once SOS serves, start MinIO and import"
            " over S3"
        ) from error


def _parse_bucket(data: bytes) -> BucketDocuments:
    if not data.startswith(_BUCKET_HEADER):
        raise ValueError("unknown format")
    fields = msgspec.msgpack.decode(data.removeprefix(_BUCKET_HEADER), type=dict[str, object])

    def take(name: str) -> bytes:
        return msgspec.convert(fields.pop(name, None) or b"", bytes, builtin_types=(bytes,))

    documents = {selector: body for name, selector in _SELECTORS.items() if (body := take(name))}
    if "lifecycle" in documents:
        documents["lifecycle"] = _UPDATE_TIME.sub(b"", documents["lifecycle"])
    if fields.pop("LockEnabled", False) and "object-lock" not in documents:
        raise ValueError("object lock is set in an old format")
    quota = msgspec.json.decode(take("QuotaConfigJSON") or b"{}", type=Quota)
    created_ms = 0
    if isinstance(created := fields.pop("Created", None), msgspec.msgpack.Ext):
        seconds, nanoseconds = struct.unpack(">qI", created.data)
        created_ms = seconds * 1000 + nanoseconds // 1_000_000
    return BucketDocuments(
        documents=documents,
        created_ms=created_ms if created_ms > 0 else None,
        quota_bytes=quota.size or quota.quota,
        not_carried=[
            f"MinIO's setting {name!r} is unknown to SOS: once SOS serves, set an equivalent"
            for name, value in fields.items()
            if value and not _BOOKKEEPING.fullmatch(name)
        ],
    )


class _Pair(Struct, frozen=True):
    key: str
    value: str


def read_settings(files: SystemFiles, variables: Mapping[str, str]) -> MinioSettings:
    """Return MinIO's variables over what `mc admin config` has stored. Raises: SosError."""
    config = files.decode("config/config.json", dict[str, dict[str, list[_Pair] | None]]) or {}
    stored = {
        Target(subsystem, name): {pair.key: pair.value for pair in pairs or () if pair.value}
        for subsystem, targets in config.items()
        for name, pairs in targets.items()
    }
    return MinioSettings(stored=stored, variables=variables)


def server_settings(
    files: SystemFiles,
    variables: Mapping[str, str] = NO_VARIABLES,
    carried: Mapping[str, str] = NO_VARIABLES,
) -> list[str]:
    """Return notes that name the stored configuration, except for the ``carried`` keys.

    The notes show no values, which can be secrets.
    """
    try:
        settings = read_settings(files, variables)
        names = set(map(str, settings.stored_in_use(carried)))
        for path in files.list("config/"):
            names.update(name for start, name in _FEATURE_FILES.items() if path.startswith(start))
            # Most defaults differ between releases, so only the history shows that they changed.
            if path.startswith("config/history/"):
                with suppress(SosError):  # The history can be older than the keys.
                    names.update(_changed_by(files.decrypt(path) or b"", settings, carried))
        detail = ", ".join(map(repr, sorted(names)))
    except SosError as error:
        detail = str(error)
    note = (
        f"What `mc admin` has configured in MinIO is not carried over: {detail}."
        " Give SOS the settings that you still need."
    )
    return [note] if detail else []


def _changed_by(command: bytes, settings: MinioSettings, carried: Mapping[str, str]) -> list[str]:
    """Return the target of a past command, if a key that it set has an effect that SOS lacks.

    If other keys of the target are carried, each result names a lost key too.
    """
    if not (found := re.match(rb"(\w+)(?::([\w-]+))? \w+=", command)):
        return []
    target = Target(found[1].decode(), (found[2] or b"_").decode())
    keys = {key.decode() for key in re.findall(rb" (\w+)=", command)}
    lost = [
        key
        for key in keys
        if target.variable(key) not in carried and not settings.is_overridden(target, key)
    ]
    if any(target.variable(key) in carried for key in settings.stored.get(target, ())):
        return [f"{target} {key}" for key in lost]
    return [str(target)] if lost else []
