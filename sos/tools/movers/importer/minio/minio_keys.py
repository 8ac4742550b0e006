"""Finds the access keys that may allow more in SOS than in MinIO, and deactivates them on request.

MinIO may restrict a key after an earlier run has imported it. Such a key must not reach the objects
that a later run copies.
"""

import json
import os
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from sos.admin.client import AdminRefused
from sos.admin.messages import JsonObject
from sos.admin.operations.identities import RUN_ACTIONS, Actions, NamedAction
from sos.admin.signing import RANDOM_BYTES, seal_secret
from sos.shared.differences import Consequence, ProtectionDifference
from sos.tools.movers.importer.bucket import Job
from sos.tools.movers.importer.minio.minio_source import (
    ENABLED,
    EXTERNAL_CLAIMS,
    Attachment,
    Export,
)
from sos.tools.movers.importer.options import IDENTITIES
from sos.tools.movers.importer.report import Report, Sample

_COMPARE: Final = "CompareMinioKey"


class Key(Struct, frozen=True):
    """An access key in SOS. ``user`` is "" if the key acts for its account."""

    name: str
    user: str
    is_usable: bool

    @property
    def owner(self) -> JsonObject:
        return {"UserName": self.user} if self.user else {}


class AccountKeys:
    """The keys of one account, whose canonical id is "" for root. The methods raise SosError."""

    def __init__(self, job: Job, account: str, report: Report, root_secret: str) -> None:
        self._job = job
        self._account = account
        self._report = report
        self._root_secret = root_secret

    async def call(self, action: str, arguments: JsonObject, secret: str = "") -> JsonObject:
        step = NamedAction(action, arguments)
        if secret:
            sealed = seal_secret(self._root_secret, secret, salt=os.urandom(RANDOM_BYTES))
            step = NamedAction(action, arguments, sealed_arguments={"SecretAccessKey": sealed})
        body = Actions(account=self._account or "root", actions=(step,))
        return (await self._job.admin(RUN_ACTIONS, body)).results[0]

    async def read(self) -> list[Key]:
        keys = []
        for user in ({}, *await self._rows("ListUsers", "Users", {})):
            owner = {"UserName": user["UserName"]} if user else {}
            for row in await self._rows("ListAccessKeys", "AccessKeyMetadata", owner):
                is_usable = row["Status"] == "Active" and user.get("Enabled") is not False
                keys.append(Key(row["AccessKeyId"], user.get("UserName", ""), is_usable))
        return keys

    def note_others(self, keys: Iterable[Key], export: Export) -> None:
        others = Sample(key.name for key in keys if not export.has_key(key.name))
        if others.count:
            self._report.notes.append(
                f"SOS keeps {others.describe('access key')} that MinIO does not have."
            )

    async def find_wider(self, keys: Iterable[Key], export: Export) -> list[Key]:
        """Return those of ``keys`` that MinIO also has, and that may allow more in SOS."""
        shared = (key for key in keys if key.is_usable and export.has_key(key.name))
        return [key for key in shared if await self._may_allow_more(key.name, export)]

    async def correct(self, keys: list[Key]) -> bool:
        """Deactivate ``keys`` if --replace asks for that. Return whether it does."""
        options = self._job.options
        if IDENTITIES not in options.replace:
            return False
        for key in keys:
            if not options.dry_run:
                arguments = {**key.owner, "AccessKeyId": key.name, "Status": "Inactive"}
                await self.call("UpdateAccessKey", arguments)
            verb = "would be" if options.dry_run else "was"
            message = f"The key {key.name!r} {verb} deactivated: its rights differ in MinIO."
            report_difference(self._report, Consequence.STRICTER, message)
        return True

    async def _may_allow_more(self, name: str, export: Export) -> bool:
        if (rights := _rights_in(export, name)) is None:
            return True
        try:
            return bool((await self.call(_COMPARE, *rights))["MayAllowMore"])
        except AdminRefused as error:  # For example, the node runs release 0.9.0.
            if self._job.options.identities:  # The run has already found that the entry differs.
                return True
            message = f"The key {name!r} was not compared with MinIO's: {error.cause}"
            report_difference(self._report, Consequence.OTHER, message)
            return False

    async def _rows(self, action: str, field: str, arguments: JsonObject) -> list[JsonObject]:
        pages = [await self.call(action, arguments)]
        while marker := pages[-1].get("Marker"):
            pages.append(await self.call(action, {**arguments, "Marker": marker}))
        return [row for page in pages for row in page[field]]


def report_difference(report: Report, consequence: Consequence, message: str) -> None:
    difference = ProtectionDifference(
        bucket="", aspect=IDENTITIES, consequence=consequence, message=message
    )
    report.differences[difference] = None


def _rights_in(export: Export, key: str) -> tuple[JsonObject, str] | None:
    """Return the arguments and the secret for the comparison, or None if the rights are unknown."""
    arguments: JsonObject = {"AccessKeyId": key}
    account = export.svcaccts.get(key)
    name = account.parent if account else key
    user = export.users.get(name)
    groups = [title for title, group in export.groups.items() if name in (group.members or ())]
    attachments = [export.user_mappings.get(name, Attachment())]
    attachments += (export.group_mappings.get(group, Attachment()) for group in groups)
    policies = sorted({policy for attachment in attachments for policy in attachment.names})
    needs = {("service account", key), ("user", name), *(("group", group) for group in groups)}
    if export.withheld.keys() & {*needs, *(("policy", policy) for policy in policies)}:
        return None
    holders = [account, user, *(export.groups[group] for group in groups)]
    arguments["Enabled"] = all(holder.status in ENABLED for holder in holders if holder)
    if user:
        documents = [export.policies[policy] for policy in policies if policy in export.policies]
        arguments |= {"UserName": name, "UserPolicies": list(map(json.dumps, documents))}
    if account is None:
        return arguments, export.users[key].secret_key
    if account.claims is None or account.claims.keys() & EXTERNAL_CLAIMS or account.lacks_policy:
        return None
    arguments["PolicyDocument"] = json.dumps(account.session_policy or {})
    arguments["Expiration"] = account.expiration
    return arguments, account.secret_key
