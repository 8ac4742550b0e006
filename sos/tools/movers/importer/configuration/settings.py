"""Reads a bucket's configuration from the source."""

import asyncio
import re
from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.timing.clock import SystemClock
from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS, SETTINGS
from sos.catalog.schema.model import BucketSetting, Versioning
from sos.shared import leading_slash
from sos.shared.differences import Consequence
from sos.tools.movers.importer.report import BucketReport, Kind
from sos.tools.movers.importer.sources.listing import (
    header_time_ms,
    is_object_listing,
    is_unsupported,
)
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused

SELECTORS: Final[dict[BucketSetting, str]] = {
    setting: SETTINGS[setting].selector
    for setting in IMPORTED_SETTINGS
    if setting is not BucketSetting.ACL
}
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
_OTHERS: Final = {name: used for name, used in _LACKING.items() if name not in SELECTORS.values()}
_NOT_NOTIFIED: Final = (
    "the notification configuration names targets of the source, and was not copied: after the "
    "import, run `sos webhook create` and set it again"
)
_DO_WITHOUT: Final = "remove it at the source, or do without it"
_COMMENT: Final = re.compile(rb"<!--.*?-->", re.DOTALL)  # MinIO sends an example in a comment.
# MinIO's drives keep this document after the last rule was removed.
_NO_RULES: Final = re.compile(rb"<LifecycleConfiguration[^<>]*></LifecycleConfiguration>")
_VERSIONING: Final = {"Enabled": Versioning.ENABLED, "Suspended": Versioning.SUSPENDED}


class SourceSettings(Struct, frozen=True, kw_only=True):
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
        """Whether the import must remove SOS's default for a setting that the source lacks.

        A new bucket in SOS blocks public access and disables ACLs. Those defaults would take away
        access that the source's policy or ACL may grant.
        """
        if setting is BucketSetting.PUBLIC_ACCESS_BLOCK:
            return self.is_sos or self.acl is not None or BucketSetting.POLICY in self.documents
        return setting is BucketSetting.OWNERSHIP and self.acl is not None


def _owner_id(acl: Reply) -> str:
    return acl.xml("AccessControlPolicy").findtext("Owner/ID") or ""


async def read_settings(client: S3Client, bucket: str, report: BucketReport) -> SourceSettings:
    """Read the configuration, and report the parts that SOS lacks. Raises: S3ClientError."""
    selectors = ["versioning", "acl", "uploads", *SELECTORS.values(), *_OTHERS]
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
        for setting, selector in SELECTORS.items()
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
    """Recognize MinIO by its Server header, or by its constant ACL if a proxy has replaced that."""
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
    return [(upload.findtext("Key") or "", upload.findtext("UploadId") or "") for upload in uploads]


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
