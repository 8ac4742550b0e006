"""Reads a bucket's configuration from the source, and stores it in the cluster.

A document is stored whole or not at all. Leaving out a part of a policy could widen it, and leaving
out a part of a lifecycle rule could expire more objects.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from sos.base.clock import SystemClock
from sos.catalog.schema.model import BucketSetting, Versioning
from sos.s3.access.acl import is_public
from sos.service.ingest.messages import BucketInfo, Setting, Status
from sos.tools.importer.acls import translate_acl
from sos.tools.importer.listing import header_time_ms, is_object_listing, is_unsupported
from sos.tools.importer.report import BucketReport, Kind
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused

# In the order in which they are stored: the first two decide whether a public policy is accepted.
_SELECTORS: Final = {
    BucketSetting.PUBLIC_ACCESS_BLOCK: "publicAccessBlock",
    BucketSetting.OWNERSHIP: "ownershipControls",
    BucketSetting.POLICY: "policy",
    BucketSetting.OBJECT_LOCK: "object-lock",
    BucketSetting.CORS: "cors",
    BucketSetting.TAGGING: "tagging",
    BucketSetting.LIFECYCLE: "lifecycle",
    BucketSetting.ENCRYPTION: "encryption",
}
# The configurations that cannot expire objects or grant access to them.
_HARMLESS: Final = frozenset(
    {BucketSetting.OBJECT_LOCK, BucketSetting.CORS, BucketSetting.TAGGING, BucketSetting.ENCRYPTION}
)
# The configurations that only protect a bucket, so SOS may have them where the source has none.
_GUARDS: Final = frozenset(
    {
        BucketSetting.PUBLIC_ACCESS_BLOCK,
        BucketSetting.OWNERSHIP,
        BucketSetting.OBJECT_LOCK,
        BucketSetting.ENCRYPTION,
    }
)
# The configurations that are not copied, each with a pattern that shows that it is in use.
_LACKING: Final = {
    "notification": rb"<Event>|<EventBridgeConfiguration",
    "replication": rb"<Rule>",
    "website": rb"<IndexDocument>|<RedirectAllRequestsTo>",
    "logging": rb"<TargetBucket>[^<]",
    "accelerate": rb">Enabled<",
    "requestPayment": rb">Requester<",
    "analytics": rb"<Id>",
    "inventory": rb"<Id>",
    "metrics": rb"<Id>",
    "intelligent-tiering": rb"<Id>",
}
_NOT_NOTIFIED: Final = (
    "the notification configuration names targets of the source, and was not copied: after the "
    "import, run `sos webhook add` and set it again"
)
_COMMENT: Final = re.compile(rb"<!--.*?-->", re.DOTALL)  # MinIO sends an example in a comment.
_OWNERSHIP: Final = re.compile(rb"ObjectOwnership>\s*\w")  # Some stores send an empty element.
_VERSIONING: Final = {"Enabled": Versioning.ENABLED, "Suspended": Versioning.SUSPENDED}


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSettings:
    """The configuration of a bucket at the source."""

    versioning: Versioning | None  # None if the source's keys may not read it.
    documents: Mapping[BucketSetting, bytes]
    unreadable: frozenset[str]  # The selectors that the source's keys may not read.
    acl: Reply | None  # None if ACLs have no effect at the source.
    read_ms: int  # When this was read, on the source's clock and rounded down to a second.
    uploading_keys: frozenset[str]  # From the first page of unfinished multipart uploads.

    @property
    def has_lock(self) -> bool:
        return BucketSetting.OBJECT_LOCK in self.documents

    @property
    def owner_id(self) -> str:
        return "" if self.acl is None else _owner_id(self.acl)


def _owner_id(acl: Reply) -> str:
    return acl.xml("AccessControlPolicy").findtext("Owner/ID") or ""


async def read_settings(
    client: S3Client, bucket: str, report: BucketReport, *, keeps_encryption: bool
) -> SourceSettings:
    """Read the configuration, and report the parts that SOS lacks. Raises: S3ClientError."""
    selectors = ["versioning", "acl", "uploads", *_SELECTORS.values(), *_LACKING]
    results = await asyncio.gather(
        *(_read(client, bucket, selector) for selector in selectors), return_exceptions=True
    )
    replies: dict[str, Reply] = {}
    unreadable = []
    for selector, result in zip(selectors, results, strict=True):
        if isinstance(result, S3Refused) and result.code == "AccessDenied":
            unreadable.append(selector)
        elif isinstance(result, BaseException):
            raise result
        elif result is not None:
            replies[selector] = result
    if denied := [selector for selector in unreadable if selector != "uploads"]:
        message = f"the source's keys may not read these configurations: {', '.join(denied)}"
        report.problem(Kind.SETTING, message)
    for selector, pattern in _LACKING.items():
        if selector in replies and re.search(pattern, _COMMENT.sub(b"", replies[selector].body)):
            lacking = f"SOS has no {selector} configuration"
            report.problem(Kind.SETTING, _NOT_NOTIFIED if selector == "notification" else lacking)
    uploads = _parse_uploads(replies.get("uploads"))
    if await _has_upload(client, bucket, uploads):
        report.note("the source has unfinished multipart uploads, which are not objects yet")
    documents = {
        setting: replies[selector].body
        for setting, selector in _SELECTORS.items()
        if selector in replies
    }
    if b">Enabled<" not in documents.get(BucketSetting.OBJECT_LOCK, b""):
        documents.pop(BucketSetting.OBJECT_LOCK, None)
    if not keeps_encryption or b"<Rule>" not in documents.get(BucketSetting.ENCRYPTION, b""):
        documents.pop(BucketSetting.ENCRYPTION, None)
    if not _OWNERSHIP.search(documents.get(BucketSetting.OWNERSHIP, b"")):
        documents.pop(BucketSetting.OWNERSHIP, None)
    acl = replies.get("acl")
    are_acls_disabled = b"BucketOwnerEnforced" in documents.get(BucketSetting.OWNERSHIP, b"")
    versioning = _parse_versioning(replies.get("versioning"), report)
    return SourceSettings(
        versioning=None if "versioning" in unreadable else versioning,
        documents=documents,
        unreadable=frozenset(unreadable),
        # A store without ACLs, such as MinIO, answers with a constant document that has no owner.
        acl=None if acl is None or are_acls_disabled or not _owner_id(acl) else acl,
        read_ms=_source_time_ms(replies.values()),
        uploading_keys=frozenset(key for key, _ in uploads),
    )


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
            report.problem_once(Kind.SETTING, f"SOS has no versioning option {element.tag}")
    return _VERSIONING.get(document.findtext("Status") or "", Versioning.NEVER)


async def store_settings(
    ingest: IngestClient,
    bucket: str,
    source: SourceSettings,
    before: BucketInfo | None,
    report: BucketReport,
    *,
    has_client_objects: bool,
) -> bool:
    """Store the configuration. ``before`` is the bucket as it was, or None if it is new.

    Returns whether public ACLs may be stored. They may not without the source's policy and public
    access block, because either can restrict them.
    """

    async def put(setting: Setting, name: str) -> bool:
        is_new = before is None or setting.setting not in {one.setting for one in before.settings}
        if has_client_objects and is_new and setting.setting not in _HARMLESS:
            report.problem(
                Kind.CONFLICT,
                f"the {name} configuration was not stored, because it would also apply to objects"
                " that clients wrote to SOS: set it by hand if it should",
            )
            return False
        outcome = await ingest.put_setting(bucket, setting, replaces=before is None)
        if outcome.status is Status.CLIENT_WROTE:
            report.problem(
                Kind.CONFLICT,
                f"the {name} configuration in SOS differs from the source's, and was kept:"
                " delete it and import again to take the source's",
            )
        elif not outcome.is_ok:
            message = f"no part of the {name} configuration was stored: {outcome.reason}"
            report.problem(Kind.SETTING, message)
        return outcome.is_ok

    missing = set(source.unreadable)
    present = {each.setting for each in before.settings if each.document} if before else set()
    for setting, selector in _SELECTORS.items():
        if setting in source.documents:
            if not await put(
                Setting(setting=setting, document=source.documents[setting]), selector
            ):
                missing.add(selector)
        elif selector in source.unreadable:
            continue
        elif setting in present and setting in _GUARDS:
            report.note(f"SOS keeps its {selector} configuration, although the source has none")
        elif setting in present:
            report.problem(
                Kind.CONFLICT,
                f"the source has no {selector} configuration, and the one in SOS was kept:"
                " delete it in SOS if the source has removed it",
            )
        elif _is_default_too_strict(setting, source) and (before is None or before.is_empty):
            await put(Setting(setting=setting, document=b"", is_stored=True), selector)
    may_be_public = missing.isdisjoint({"policy", "publicAccessBlock", "ownershipControls"})
    if source.acl is not None:
        document = source.acl.xml("AccessControlPolicy")
        acl = translate_acl(document, source.owner_id, may_be_public=may_be_public)
        if acl.lost:
            report.problem(Kind.ACL, f"the bucket's grants were not stored: {acl.lost}")
        if acl.canned:
            stored = acl.canned.encode()
            await put(Setting(setting=BucketSetting.ACL, document=stored, is_stored=True), "acl")
        elif may_be_public and _has_public_acl(before):
            report.problem(
                Kind.CONFLICT,
                "the source's bucket has no public ACL, and the one in SOS was kept:"
                " make it private in SOS if the source has removed it",
            )
    return may_be_public


def _has_public_acl(bucket: BucketInfo | None) -> bool:
    return bucket is not None and any(
        each.setting is BucketSetting.ACL and is_public(each.document.decode())
        for each in bucket.settings
    )


def _is_default_too_strict(setting: BucketSetting, source: SourceSettings) -> bool:
    """Return whether SOS's default would block access that the source, without it, may grant."""
    if setting is BucketSetting.PUBLIC_ACCESS_BLOCK:
        return source.acl is not None or BucketSetting.POLICY in source.documents
    return setting is BucketSetting.OWNERSHIP and source.acl is not None
