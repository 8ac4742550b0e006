"""Applies to a bucket restore what the original has closed or locked since the backup.

The AWS CLI commands of this module add the grants that were withheld.
"""

import json
from collections import defaultdict
from collections.abc import Iterator
from copy import replace

from sos.base.names.snapshot_names import REPORTED_MAX
from sos.base.text.units import format_count
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import (
    CANONICAL_ID,
    BucketSetting,
    ObjectLock,
    ObjectRecord,
    VersionNumber,
)
from sos.s3.access.buckets.acl import CANNED, AclPermission, grants_of
from sos.s3.access.buckets.bucket_settings import BLOCK_FLAGS, block_of, ownership_of
from sos.s3.access.policy.parser import split_bindings
from sos.s3.documents.cors import CorsRule, unpack_cors
from sos.s3.protection.limiting import more_open_settings, within
from sos.s3.protection.merging import with_denies
from sos.shared.differences import Consequence, ProtectionDifference, in_bucket
from sos.tools.movers.restore.access_check import AccessCheck
from sos.tools.transfer.ingest_client import IngestClient

Command = tuple[str, ...]  # The words after `aws s3api`.


class LaterProtection:
    """How the bucket ``into`` departs from ``backed_up``. It does not, until ``limit_to``."""

    def __init__(self, ingest: IngestClient, into: str, backed_up: BucketProtection) -> None:
        self._ingest = ingest
        self._into = into
        self._backed_up = backed_up
        self._present: BucketProtection | None = None
        self._object_commands: list[Command] = []  # For the first few objects.
        self._private: set[tuple[str, VersionNumber]] = set()
        self._locks: dict[tuple[str, VersionNumber], ObjectLock] = {}

    async def limit_to(self, present: BucketProtection, check: AccessCheck) -> BucketProtection:
        """Return the protection to restore, given the ``present`` one of the original."""
        self._present = present
        async for key, record, is_current, _ in check.withdrawn_acls():
            self._private.add((key, record.version))
            if is_current and len(self._object_commands) < REPORTED_MAX:
                target = ("--bucket", self._into, f"--key={key}")
                self._object_commands.append(("put-object-acl", *target, *_acl_options(record.acl)))
        if BucketSetting.OBJECT_LOCK in present.documents:
            async for pair, lock in check.later_locks():
                self._locks[pair.key, pair.record.version] = lock
        return within(self._backed_up, present)

    def applied_to(self, key: str, record: ObjectRecord) -> ObjectRecord:
        """Return the version without a withdrawn ACL, and with a later lock."""
        name = (key, record.version)
        if name in self._private:
            record = replace(record, acl="")
        return replace(record, lock=self._locks[name]) if name in self._locks else record

    async def commands(self, copy: BucketProtection, *, has_settings: bool) -> tuple[Command, ...]:
        """Return the commands for the finished ``copy``. They keep the original's later Denies."""
        found: list[Command] = []
        if has_settings and self._present and more_open_settings(self._backed_up, self._present):
            wanted = with_denies(self._backed_up, self._present)
            found += _setting_commands(copy, await self._ingest.carry(wanted, self._into))
        return (*found, *self._object_commands)

    def differences(self) -> list[ProtectionDifference]:
        """Return the differences from the backup that no comparison of settings shows."""
        found = []
        if self._private:
            count = format_count(len(self._private), "version")
            text = f"The ACL of {count} is private, because the original no longer has its grant."
            found.append(("object_acls", Consequence.STRICTER, text))
        if self._locks and BucketSetting.OBJECT_LOCK not in self._backed_up.documents:
            count = format_count(len(self._locks), "version")
            text = f"The original has locked {count} since, but the backup has no object lock."
            found.append(("object_locks", Consequence.MORE_DELETABLE, text))
        return in_bucket(self._into, found)


def _setting_commands(copy: BucketProtection, wanted: BucketProtection) -> Iterator[Command]:
    """Yield a command for each access setting in which ``wanted`` grants more than ``copy``."""
    bucket = ("--bucket", copy.bucket)
    for setting in more_open_settings(wanted, copy):
        stored = wanted.documents.get(setting)
        match setting:
            case BucketSetting.PUBLIC_ACCESS_BLOCK:
                flags = zip(BLOCK_FLAGS, block_of(stored), strict=True)
                block = ",".join(f"{name}={str(flag).lower()}" for name, flag in flags)
                option = "--public-access-block-configuration"
                yield "put-public-access-block", *bucket, option, block
            case BucketSetting.OWNERSHIP:
                rules = f"Rules=[{{ObjectOwnership={ownership_of(stored).value}}}]"
                yield "put-bucket-ownership-controls", *bucket, "--ownership-controls", rules
            case BucketSetting.POLICY if stored:
                yield (
                    "put-bucket-policy",
                    *bucket,
                    "--policy",
                    json.dumps(json.loads(split_bindings(stored)[1])),
                )
            case BucketSetting.CORS if stored:
                cors = json.dumps({"CORSRules": [*map(_cors_json, unpack_cors(stored))]})
                yield "put-bucket-cors", *bucket, "--cors-configuration", cors
            case BucketSetting.ACL if stored:
                yield "put-bucket-acl", *bucket, *_acl_options(stored.decode())


def _cors_json(rule: CorsRule) -> dict[str, object]:
    fields = {
        "ID": rule.name,
        "AllowedOrigins": rule.origins,
        "AllowedMethods": rule.methods,
        "AllowedHeaders": rule.headers,
        "ExposeHeaders": rule.exposed,
        "MaxAgeSeconds": rule.max_age_s,
    }
    return {name: value for name, value in fields.items() if value not in ("", (), None)}


def _acl_options(acl: str) -> Iterator[str]:
    if acl in CANNED:
        yield from ("--acl", acl)
        return
    grantees: dict[AclPermission, list[str]] = defaultdict(list)
    for grantee, permission in grants_of(acl):
        grantees[permission].append(
            f"{'id' if CANONICAL_ID.fullmatch(grantee) else 'uri'}={grantee}"
        )
    for permission, names in grantees.items():
        yield from (f"--grant-{permission.value.lower().replace('_', '-')}", ",".join(names))
