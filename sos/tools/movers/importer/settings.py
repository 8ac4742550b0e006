"""Reads a bucket's configuration from the source, and stores it in the cluster.

A document other than the policy is stored whole or not at all: leaving out a part of a lifecycle
rule could expire more objects. A policy that loses a Deny also loses its Allows.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from sos.base.timing.clock import SystemClock
from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.differences import Consequence
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting, Versioning
from sos.s3.access.acl import accounts_in, is_public
from sos.s3.access.bucket_settings import block_of
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.documents import leading_slash
from sos.s3.protection.carrying import without_allows
from sos.s3.protection.comparison import (
    compare,
    has_same_statements,
    lacks_a_deny,
    missing_statements,
)
from sos.service.ingest.messages import BucketInfo, Setting, Status
from sos.tools.movers.importer.acls import translate_acl
from sos.tools.movers.importer.listing import header_time_ms, is_object_listing, is_unsupported
from sos.tools.movers.importer.protection import SourceProtection
from sos.tools.movers.importer.report import SETTING_REMEDY, BucketReport, Kind
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.protection_writer import ProtectionWriter
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused

_SELECTORS: Final[dict[BucketSetting, str]] = {
    each: SETTINGS[each].selector for each in IMPORTED_SETTINGS if each is not BucketSetting.ACL
}
# The configurations that cannot expire objects or grant access to them.
_HARMLESS: Final = {
    each
    for each, aspect in SETTINGS.items()
    if aspect.if_added in (Consequence.STRICTER, Consequence.OTHER) and not aspect.controls_access
}
# The configurations that only protect a bucket, so SOS may have them where the source has none.
_GUARDS: Final = {each for each in SETTINGS if SETTINGS[each].if_added is Consequence.STRICTER}
# Other configurations of S3, each with a pattern that shows that it is in use.
_LACKING: Final = {
    "notification": rb"<Event>|<EventBridgeConfiguration",
    "replication": rb"<Rule>",
    "logging": rb"<TargetBucket>[^<]",
    "accelerate": rb">Enabled<",
    "requestPayment": rb">Requester<",
    "analytics": rb"<Id>",
    "inventory": rb"<Id>",
    "metrics": rb"<Id>",
    "intelligent-tiering": rb"<Id>",
}
_OTHERS: Final = {name: used for name, used in _LACKING.items() if name not in _SELECTORS.values()}
_NOT_NOTIFIED: Final = (
    "the notification configuration names targets of the source, and was not copied: after the "
    "import, run `sos webhook create` and set it again"
)
_DO_WITHOUT: Final = "remove it at the source, or do without it"
_COMMENT: Final = re.compile(rb"<!--.*?-->", re.DOTALL)  # MinIO sends an example in a comment.
# MinIO's drives keep this document after the last rule was removed.
_NO_RULES: Final = re.compile(rb"<LifecycleConfiguration[^<>]*></LifecycleConfiguration>")
_VERSIONING: Final = {"Enabled": Versioning.ENABLED, "Suspended": Versioning.SUSPENDED}


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSettings:
    """The configuration of a bucket at the source."""

    versioning: Versioning | None  # None if the source's keys may not read it.
    documents: Mapping[BucketSetting, bytes]
    unreadable: frozenset[str]  # The selectors that the source's keys may not read.
    acl: Reply | None  # None if ACLs have no effect at the source.
    event_rules: Reply | None  # The notification configuration, if it has a rule.
    owner_id: str
    is_sos: bool
    is_minio: bool = False
    read_ms: int  # When this was read, on the source's clock and rounded down to a second.
    uploading_keys: frozenset[str]  # From the first page of unfinished multipart uploads.

    @property
    def has_lock(self) -> bool:
        return BucketSetting.OBJECT_LOCK in self.documents

    def needs_removal_of(self, setting: BucketSetting) -> bool:
        """Whether SOS's default would block access that the source, without it, may grant."""
        if setting is BucketSetting.PUBLIC_ACCESS_BLOCK:
            return self.is_sos or self.acl is not None or BucketSetting.POLICY in self.documents
        return setting is BucketSetting.OWNERSHIP and self.acl is not None


def _owner_id(acl: Reply) -> str:
    return acl.xml("AccessControlPolicy").findtext("Owner/ID") or ""


async def read_settings(client: S3Client, bucket: str, report: BucketReport) -> SourceSettings:
    """Read the configuration, and report the parts that SOS lacks. Raises: S3ClientError."""
    selectors = ["versioning", "acl", "uploads", *_SELECTORS.values(), *_OTHERS]
    selectors.remove(leading_slash.SELECTOR)  # Other stores may reject an unknown parameter.
    results = await asyncio.gather(
        *(_read(client, bucket, selector) for selector in selectors), return_exceptions=True
    )
    if any(isinstance(result, Reply) and _is_from_sos(result) for result in results):
        selectors.append(leading_slash.SELECTOR)
        reading = _read(client, bucket, leading_slash.SELECTOR)
        results += await asyncio.gather(reading, return_exceptions=True)
    replies: dict[str, Reply] = {}
    unreadable = []
    for selector, result in zip(selectors, results, strict=True):
        if isinstance(result, S3Refused) and result.code == "AccessDenied":
            unreadable.append(selector)
        elif isinstance(result, BaseException):
            raise result
        elif result is not None:
            replies[selector] = result
    settings = parse_settings(replies, unreadable, report)
    uploads = _parse_uploads(replies.get("uploads"))
    if await _has_upload(client, bucket, uploads):
        report.note("the source has unfinished multipart uploads, which are not objects yet")
        report.differs("uploads", Consequence.OTHER, "Unfinished uploads were not copied.")
    return replace(settings, uploading_keys=frozenset(key for key, _ in uploads))


def parse_settings(
    replies: Mapping[str, Reply], unreadable: Sequence[str], report: BucketReport
) -> SourceSettings:
    """Interpret the documents, which are named by their selectors. Raises: S3ClientError."""
    if denied := [selector for selector in unreadable if selector != "uploads"]:
        message = f"the source's keys may not read these configurations: {', '.join(denied)}"
        report.problem(Kind.SETTING, message)
    others = {
        selector: replies[selector]
        for selector, pattern in _OTHERS.items()
        if selector in replies and re.search(pattern, _COMMENT.sub(b"", replies[selector].body))
    }
    event_rules = others.pop("notification", None)
    for selector in others:
        _report_not_copied(selector, f"SOS has no {selector} configuration: {_DO_WITHOUT}", report)
    documents = {
        setting: replies[selector].body
        for setting, selector in _SELECTORS.items()
        if selector in replies
        and re.search(SETTINGS[setting].in_use, replies[selector].body)
        and not _NO_RULES.fullmatch(replies[selector].body)
    }
    acl = replies.get("acl")
    are_acls_disabled = b"BucketOwnerEnforced" in documents.get(BucketSetting.OWNERSHIP, b"")
    versioning = _parse_versioning(replies.get("versioning"), report)
    return SourceSettings(
        versioning=None if "versioning" in unreadable else versioning,
        documents=documents,
        unreadable=frozenset(unreadable),
        # A store without ACLs, such as MinIO, answers with a constant document that has no owner.
        acl=None if acl is None or are_acls_disabled or not _owner_id(acl) else acl,
        event_rules=event_rules,
        owner_id="" if acl is None else _owner_id(acl),
        is_sos=any(map(_is_from_sos, replies.values())),
        is_minio=any(map(_is_from_minio, replies.values())),
        read_ms=_source_time_ms(replies.values()),
        uploading_keys=frozenset(),
    )


def report_event_rules(settings: SourceSettings, report: BucketReport) -> None:
    """Report the event rules of an import that does not carry them."""
    if settings.event_rules is not None:
        _report_not_copied("notification", _NOT_NOTIFIED, report)


def _report_not_copied(selector: str, message: str, report: BucketReport) -> None:
    report.lost_setting(selector, message)
    report.differs(selector, Consequence.OTHER, "The configuration was not copied.")


def _is_from_sos(reply: Reply) -> bool:
    return reply.headers.get("server") == "SOS"


def _is_from_minio(reply: Reply) -> bool:
    """A proxy replaces the Server header, but not the constant ACL that MinIO answers with."""
    has_its_acl = b"<ID></ID>" in reply.body and b"<Type>CanonicalUser</Type>" in reply.body
    return has_its_acl or reply.headers.get("server", "").startswith("MinIO")


def _source_time_ms(replies: Iterable[Reply]) -> int:
    times_ms = (header_time_ms(reply.headers, "date") for reply in replies)
    return min(filter(None, times_ms), default=SystemClock().wall_ms() // 1000 * 1000)


def _parse_uploads(reply: Reply | None) -> list[tuple[str, str]]:
    """Return the key and the id of each upload. They only affect notes, so errors are ignored."""
    if reply is None:
        return []
    try:
        uploads = reply.xml("ListMultipartUploadsResult").iterfind("Upload")
    except S3ClientError:
        return []
    return [(one.findtext("Key") or "", one.findtext("UploadId") or "") for one in uploads]


async def _has_upload(client: S3Client, bucket: str, uploads: list[tuple[str, str]]) -> bool:
    """Return whether a listed upload is in this bucket. Some stores list those of all buckets."""
    for key, upload_id in uploads:
        query = [("uploadId", upload_id), ("max-parts", "1")]
        try:
            await client.request("GET", bucket, key, query=query)
        except S3Refused as error:
            if error.status == 404:
                continue
        return True
    return False


async def _read(client: S3Client, bucket: str, selector: str) -> Reply | None:
    """Return a configuration document, or None if the bucket or the store has none."""
    try:
        reply = await client.request("GET", bucket, query=[(selector, "")])
    except S3Refused as error:
        if is_unsupported(error) or (error.status == 404 and error.code != "NoSuchBucket"):
            return None
        raise
    return None if is_object_listing(reply) or not reply.body.strip() else reply


def _parse_versioning(reply: Reply | None, report: BucketReport) -> Versioning:
    if reply is None:
        return Versioning.NEVER
    document = reply.xml("VersioningConfiguration")
    for element in document:
        if element.tag != "Status" and element.text not in ("Disabled", "false"):
            message = f"SOS has no versioning option {element.tag}: {_DO_WITHOUT}"
            report.problem_once(Kind.SETTING, message)
    return _VERSIONING.get(document.findtext("Status") or "", Versioning.NEVER)


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsImport:
    """Stores the configuration. ``before`` is the bucket as it was, or None if it is new."""

    ingest: IngestClient
    writer: ProtectionWriter
    source: SourceSettings
    protection: SourceProtection
    before: BucketInfo | None
    present: BucketProtection  # Of the bucket in SOS, before any setting is stored.
    report: BucketReport
    has_client_objects: bool
    keeps_encryption: bool
    allows_namesakes: bool

    async def run(self) -> bool:
        """Return whether public ACLs may be stored.

        They may not without the source's policy and public access block, because either can
        restrict them.
        """
        source = self.source
        carried = await self.ingest.carry(
            self.protection.description, self.present.bucket, allows_namesakes=self.allows_namesakes
        )
        missing = set(source.unreadable)
        # GetBucketPolicy omits the Denies that a mirror has from its own source.
        described = self.protection.description.documents.keys() & {BucketSetting.POLICY}
        for setting, selector in _SELECTORS.items():
            is_wanted = self.keeps_encryption or setting is not BucketSetting.ENCRYPTION
            if setting not in (*source.documents, *described) or not is_wanted:
                await self._handle_absent(setting)
                continue
            if setting is BucketSetting.POLICY:
                is_stored = await self._put_policy(carried)
            elif setting in self.protection.description.documents.keys() - carried.documents.keys():
                self.report.problem(Kind.SETTING, f"the node's release has no {selector} setting")
                is_stored = False
            else:
                is_stored = await self._put(setting, source.documents[setting], is_xml=True)
            if not is_stored:
                missing.add(selector)
        may_be_public = missing.isdisjoint({"policy", "publicAccessBlock", "ownershipControls"})
        await self._put_acl(carried, may_be_public=may_be_public)
        return may_be_public

    async def _handle_absent(self, setting: BucketSetting) -> None:
        selector = _SELECTORS[setting]
        before = self.before
        # MinIO drops leading slashes without a setting.
        if selector in self.source.unreadable or setting is BucketSetting.LEADING_SLASH:
            return
        is_present = before is not None and dict(self.present.settings).get(setting.value)
        if is_present and setting in _GUARDS:
            self.report.note(
                f"SOS keeps its {selector} configuration, although the source has none"
            )
        elif is_present:
            self.report.problem(
                Kind.CONFLICT,
                f"the source has no {selector} configuration, and the one in SOS was kept:"
                " delete it in SOS if the source has removed it",
            )
        elif self.source.needs_removal_of(setting) and (before is None or before.is_empty):
            await self._put(setting, b"")

    async def _put_policy(self, carried: BucketProtection) -> bool:
        """Store the policy, or else its Denies. Return whether it was stored with its Allows."""
        setting = BucketSetting.POLICY
        original, lacks_deny = self.protection
        policy = carried.documents.get(setting)
        if lacks_a_deny(original, carried) or missing_statements(original, carried):
            lacks_deny = True
            self.report.lost_setting(
                "policy",
                "SOS cannot map a restriction of the policy by name, and omits every Allow:"
                " correct the policy at the source, or with PutBucketPolicy once SOS serves",
            )
        is_blocked = (
            not lacks_deny and self.writer.block is None and await self._is_blocked(carried)
        )
        if is_blocked:
            message = "the bucket blocks public policies, so only the policy's Denies were stored"
            self.report.lost_setting("policy", message)
        is_whole = not (lacks_deny or is_blocked)
        if policy and not is_whole:
            policy = without_allows(policy)
        # An earlier run's policy may have other ids, or grants that were confirmed since.
        is_same = has_same_statements(carried.with_documents({setting: policy}), self.present)
        is_weaker = is_same and lacks_a_deny(carried, self.present)
        if policy is None or (is_same and not is_weaker and not self.allows_namesakes):
            return is_whole
        return await self._put(setting, policy, replaces=is_same) and is_whole

    async def _is_blocked(self, carried: BucketProtection) -> bool:
        """Whether the block that the bucket has in SOS refuses the policy."""
        policy = carried.documents.get(BucketSetting.POLICY)
        if not policy or self.has_client_objects or has_same_statements(carried, self.present):
            return False
        now = await self.ingest.protection(carried.bucket)
        block = block_of(now.documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK))
        return block.block_policy and parse_bucket_policy(policy, carried.bucket).is_public

    async def _put_acl(self, carried: BucketProtection, *, may_be_public: bool) -> None:
        if self.source.acl is None:
            return
        setting = BucketSetting.ACL
        document = self.source.acl.xml("AccessControlPolicy")
        canned, lost = translate_acl(document, self.source.owner_id, may_be_public=may_be_public)
        old = self.present.documents.get(setting, b"").decode()
        if lost and self._has_all_grants(self.present):
            return
        if lost and may_be_public and self.allows_namesakes and self._has_all_grants(carried):
            await self._put(setting, carried.documents[setting], replaces=old == canned)
            return
        if lost:
            self.report.problem(Kind.ACL, f"the bucket's grants were not stored: {lost}")
        if canned:
            await self._put(setting, canned.encode())
        elif may_be_public and is_public(old):
            self.report.problem(
                Kind.CONFLICT,
                "the source's bucket has no public ACL, and the one in SOS was kept:"
                " make it private in SOS if the source has removed it",
            )

    def _has_all_grants(self, copy: BucketProtection) -> bool:
        """Whether ``copy`` has the grants of the source's ACL, for accounts that it knows."""
        acl = copy.documents.get(BucketSetting.ACL)
        if not acl or not accounts_in(acl.decode()) <= dict(copy.accounts).keys():
            return False
        return all(each.aspect != "acl" for each in compare(self.protection.description, copy))

    async def _put(
        self, setting: BucketSetting, data: bytes, *, is_xml: bool = False, replaces: bool = False
    ) -> bool:
        name = SETTINGS[setting].selector
        is_new = setting.value not in dict(self.present.settings)
        if self.has_client_objects and is_new and setting not in _HARMLESS:
            self.report.problem(
                Kind.CONFLICT,
                f"the {name} configuration was not stored, because it would also apply to objects"
                " that clients wrote to SOS: set it by hand if it should",
            )
            return False
        new = Setting(setting=setting, document=data, is_stored=not is_xml)
        outcome = await self.writer.put(new, replaces=replaces or self.before is None)
        if outcome.status is Status.CLIENT_WROTE:
            self.report.problem(
                Kind.CONFLICT,
                f"the {name} configuration in SOS differs from the source's, and was kept:"
                " delete it and import again to take the source's",
            )
        elif not outcome.is_ok:
            cause = outcome.reason.removesuffix(".")
            message = f"no part of the {name} configuration was stored: {cause}; {SETTING_REMEDY}"
            self.report.lost_setting(SETTINGS[setting].name, message)
        return outcome.is_ok
