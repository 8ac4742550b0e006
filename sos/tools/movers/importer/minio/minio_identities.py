"""Carries over MinIO's policies, groups, users, service accounts and quotas.

An entry is imported only after everything that decides its rights: a group after its policies, a
user after its policies and groups, and a service account after its user. So no key works without
its ``Deny`` statements, even if the run is interrupted.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Final

from sos.admin.client import AdminRefused
from sos.admin.messages import JsonObject
from sos.admin.operations.buckets import DESCRIBE_BUCKET, SET_QUOTA, ExistingBucket, NewQuota
from sos.base.errors import SosError
from sos.s3.access.policy.ineffective import ineffective_denies
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.text import in_minio_dialect
from sos.shared.differences import Consequence
from sos.tools.movers.importer.bucket import Job
from sos.tools.movers.importer.minio.minio_keys import AccountKeys, Key, report_difference
from sos.tools.movers.importer.minio.minio_source import (
    ENABLED,
    EXTERNAL_CLAIMS,
    Attachment,
    Export,
    ServiceAccount,
)
from sos.tools.movers.importer.report import (
    SETTING_REMEDY,
    BucketReport,
    IdentityCounts,
    Kind,
    Problem,
    Report,
)

_Entry = tuple[str, str]  # A noun, such as "user", and a name.

_REPLACE: Final = "change or remove it in MinIO, or create a replacement once SOS serves"


class IdentityImport:
    """One run. ``source_key`` is the access key that has read ``export``."""

    def __init__(
        self, job: Job, export: Export, report: Report, *, source_key: str, root_secret: str
    ) -> None:
        self._job = job
        self._export = export
        self._report = report
        self._source_key = source_key
        self._keys = AccountKeys(job, job.owner, report, root_secret)
        self._carried_over: set[_Entry] = set()
        self._left_out: dict[_Entry, str] = {}  # The reasons.
        self._causes: dict[_Entry, _Entry] = {}  # The entry whose absence has left out another.
        self._corrected: set[_Entry] = set()  # The deactivated keys, and their causes.
        self._with_lockout: set[_Entry] = set()  # The groups that lock their members out in SOS.
        self._created_keys: list[_Entry] = []
        self.wider_keys: list[Key] = []  # They still may allow more in SOS than in MinIO.
        self._is_repeated = False  # SOS already had an entry.

    async def run(self) -> None:
        """Raises: SosError if the cluster stops answering."""
        try:
            await self._import_entries()
            await self._review_keys()
        finally:
            self._report_left_out()

    async def _import_entries(self) -> None:
        export = self._export
        total = len(export.policies) + len(export.groups) + len(export.users) + len(export.svcaccts)
        self._job.meter.begin("importing identities", total_count=total, unit="entries")
        self._report.notes.extend(export.notes)
        for entry, reason in export.withheld.items():
            self._leave_out(entry, reason)
        for name, document in export.policies.items():
            text = json.dumps(document, separators=(",", ":"), ensure_ascii=False)
            await self._import(("policy", name), {"PolicyName": name, "PolicyDocument": text})
        memberships = defaultdict(list)
        for name, group in export.groups.items():
            await self._import_group(name)
            for member in group.members or ():
                memberships[member].append(name)
        try:
            for name in export.users:
                await self._import_user(name, memberships[name])
            for name, account in export.svcaccts.items():
                await self._import_service_account(name, account)
        finally:
            self._note_created_keys()
        self._report_external("user", export.user_mappings, export.users)
        self._report_external("user", export.stsuser_mappings, ())
        self._report_external("group", export.group_mappings, export.groups)

    async def _import_group(self, name: str) -> None:
        policies = self._export.group_mappings.get(name, Attachment()).names
        is_enabled = self._export.groups[name].status in ENABLED
        arguments = {"GroupName": name, "Enabled": is_enabled, "Policies": policies}
        await self._import(("group", name), arguments, [("policy", policy) for policy in policies])

    async def _import_user(self, name: str, groups: list[str]) -> None:
        user = self._export.users[name]
        policies = self._export.user_mappings.get(name, Attachment()).names
        disabled = [group for group in groups if self._export.groups[group].status not in ENABLED]
        # A node of release 0.9.0 gives a disabled group no lockout, so its members arrive disabled.
        needs_disabling = any(("group", group) not in self._with_lockout for group in disabled)
        if disabled:
            self._report.notes.append(
                f"The user {name!r} is locked out, because its group {disabled[0]!r} is disabled."
            )
        arguments = {
            "UserName": name,
            "Enabled": user.status in ENABLED and not needs_disabling,
            "Policies": policies,
            "MemberOf": groups,
        }
        needs = [("policy", policy) for policy in policies] + [("group", group) for group in groups]
        await self._import(("user", name), arguments, needs, user.secret_key)

    async def _import_service_account(self, name: str, account: ServiceAccount) -> None:
        entry = ("service account", name)
        parent = account.parent
        has_user = parent in self._export.users or ("user", parent) in self._left_out
        if account.claims is None:
            reason = (
                "this MinIO does not export whether it expires: import from the stopped MinIO's"
                " drives with --identities, or create it again in SOS"
            )
            self._leave_out(entry, reason)
            return
        if account.claims.keys() & EXTERNAL_CLAIMS:
            self._leave_out(entry, f"its rights come from LDAP or OpenID Connect: {_REPLACE}")
            return
        # The export does not name the root user. Only root can sign without being in the export.
        if not has_user and (parent != self._source_key or parent in self._export.svcaccts):
            reason = (
                f"its parent {parent!r} is no user; if that is root, set MINIO_ROOT_USER to that"
                f" name (over S3, import with root's keys); otherwise {_REPLACE}"
            )
            self._leave_out(entry, reason)
            return
        if account.lacks_policy:
            self._leave_out(entry, f"its own policy is empty or unknown: {_REPLACE}")
            return
        arguments = {
            "AccessKeyId": name,
            "Enabled": account.status in ENABLED,
            "PolicyDocument": json.dumps(account.session_policy or {}),
            "Expiration": account.expiration,
            "DisplayName": account.name,
            "Description": account.description,
            **({"UserName": parent} if has_user else {}),
        }
        needs = [("user", parent)] if has_user else []
        await self._import(entry, arguments, needs, account.secret_key)

    async def _import(
        self, entry: _Entry, arguments: JsonObject, needs: Sequence[_Entry] = (), secret: str = ""
    ) -> None:
        self._job.meter.advance(count=1)
        if entry in self._left_out:
            return
        for noun, name in needs:
            if (noun, name) not in self._carried_over:
                self._causes[entry] = (noun, name)
                is_named = (noun, name) in self._left_out
                remedy = "see the remedy for that" if is_named else "create that in MinIO again"
                self._leave_out(entry, f"its {noun} {name!r} is not carried over: {remedy}")
                return
        action = "ImportMinio" + entry[0].title().replace(" ", "")
        arguments = {**arguments, "DryRun": self._job.options.dry_run}
        try:
            result = await self._keys.call(action, arguments, secret)
        except AdminRefused as error:
            self._leave_out(entry, f"{error.cause.removesuffix('.')}; {_REPLACE}")
            return
        self._carried_over.add(entry)
        self._report.carried_identities.append(entry)
        self._counts(entry).count(is_new=result["IsNew"])
        if result.get("HasLockout"):
            self._with_lockout.add(entry)
        if result.get("IsNewlyDisabled"):
            verb = "would be" if self._job.options.dry_run else "was"
            self._report.notes.append(f"The {entry[0]} {entry[1]!r} {verb} disabled, as in MinIO.")
        if not result["IsNew"]:
            self._is_repeated = True
        elif secret:
            self._created_keys.append(entry)
        if document := arguments.get("PolicyDocument"):
            for mistake in ineffective_denies(in_minio_dialect(document), PolicyKind.IDENTITY):
                self._report.notes.append(
                    f"The {entry[0]} {entry[1]!r} is kept as it is. {mistake}"
                )

    def _report_external(
        self, noun: str, attachments: dict[str, Attachment], known: Collection[str]
    ) -> None:
        for name, attachment in attachments.items():
            if attachment.names and name not in known:
                reason = f"it is defined outside MinIO, such as in LDAP: {_REPLACE}"
                self._leave_out((noun, name), reason)

    def _note_created_keys(self) -> None:
        """Name each key that a repeated run adds."""
        if self._is_repeated and self._created_keys:
            names = ", ".join(f"{noun} {name!r}" for noun, name in self._created_keys)
            verb = "would create" if self._job.options.dry_run else "created"
            self._report.notes.append(
                f"SOS already had some of MinIO's identities, and this run {verb} more: {names}."
            )

    async def _review_keys(self) -> None:
        """Find the keys in SOS that MinIO may have deleted or restricted since an earlier run."""
        keys = await self._keys.read()
        self._keys.note_others(keys, self._export)
        differing = (key for key in keys if self._entry_of(key) in self._left_out)
        wider = await self._keys.find_wider(differing, self._export)
        if not await self._keys.correct(wider):
            self.wider_keys = wider
            return
        for key in wider:
            entry: _Entry | None = self._entry_of(key)
            while entry is not None:
                self._corrected.add(entry)
                entry = self._causes.get(entry)

    def _entry_of(self, key: Key) -> _Entry:
        return "user" if key.name in self._export.users else "service account", key.name

    def _leave_out(self, entry: _Entry, reason: str) -> None:
        if entry not in self._left_out:
            self._left_out[entry] = reason
            self._counts(entry).left_out += 1

    def _report_left_out(self) -> None:
        """An entry is no failure if the run has deactivated its keys, as the operator asked."""
        for (noun, name), reason in self._left_out.items():
            message = f"{noun} {name!r}: {reason}"
            if (noun, name) in self._corrected:
                report_difference(self._report, Consequence.OTHER, message)
            else:
                self._report.add(Problem(Kind.IDENTITY, "", None, None, message))

    def _counts(self, entry: _Entry) -> IdentityCounts:
        return self._report.identities[entry[0].replace(" ", "_")]


async def import_quota(job: Job, name: str, report: Report) -> None:
    """Set a bucket's quota, unless it has one. Run this after the copy, which it could refuse."""
    counts = report.identities["quota"]
    part = BucketReport(report, name)
    try:
        wanted = await job.source.quota(name) or None
        current = None
        if (await job.ingest.find_bucket(name)).bucket is not None:
            current = (await job.admin(DESCRIBE_BUCKET, ExistingBucket(name))).quota.bytes
        if current not in (None, wanted):
            counts.left_out += 1
            message = f"SOS keeps its quota of {current} bytes, and MinIO has {wanted or 'none'}"
            part.problem(Kind.CONFLICT, message)
        elif wanted:
            if current is None and not job.options.dry_run:
                await job.admin(SET_QUOTA, NewQuota(name, bytes=wanted))
            counts.count(is_new=current is None)
    except SosError as error:
        counts.left_out += 1
        part.problem(Kind.SETTING, f"the quota was not carried over: {error}; {SETTING_REMEDY}")
