"""Applies S3's rules to imported versions and buckets, which no S3 request has parsed."""

import re
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from sos.base.limits import (
    HEADER_BYTES_MAX,
    KEY_BYTES_MAX,
    MULTIPART_BYTES_MAX,
    OBJECT_BYTES_MAX,
    PART_BYTES_MIN,
    PARTS_MAX,
    XML_CONFIG_BYTES_MAX,
)
from sos.base.names.bucket_names import check_bucket_name
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.timing.clock import Clock
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS
from sos.catalog.schema.buckets.object_lock import pack_retention
from sos.catalog.schema.buckets.website import with_own_pin
from sos.catalog.schema.commands import CreateBucket
from sos.catalog.schema.feed.notifications import unpack_notifications, with_old_rules
from sos.catalog.schema.fields import NO_HEADERS, check_checksum_type
from sos.catalog.schema.model import (
    CANONICAL_ID,
    NOBODY,
    ROOT_ACCOUNT,
    AccountId,
    BucketRecord,
    BucketSetting,
    ObjectLock,
    StoredHeaders,
    Versioning,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.encryption import SALT_BYTES
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.reading.views import View
from sos.s3.access.buckets.acl import accounts_in, is_public
from sos.s3.access.buckets.bucket_settings import Ownership, block_of, ownership_of
from sos.s3.access.policy.binding import bind_principals, find_account
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.documents.create_bucket import new_bucket_settings
from sos.s3.documents.tagging import OBJECT_TAGS_MAX, check_tags
from sos.s3.handlers.bucket_config import stored_setting
from sos.s3.protocol.metadata import (
    REDIRECT_HEADER,
    STORAGE_CLASS_HEADER,
    parse_redirect_location,
    parse_storage_class,
)
from sos.s3.settings import S3Settings
from sos.service.catalog_access.session import CatalogSession
from sos.service.ingest.messages import (
    BucketInfo,
    BucketLookup,
    ImportedVersion,
    NewBucket,
    NewVersion,
    Outcome,
    Revision,
    Setting,
    Status,
)
from sos.service.ingest.outcomes import DONE, UNCHANGED, outcome_of
from sos.service.ingest.records import settings_of
from sos.shared.canned_acls import OWNER_ONLY_ACLS
from sos.shared.origins import ORIGIN_BYTES

if TYPE_CHECKING:
    from sos.service.buckets.service import BucketService

_TIME_MS_MAX: Final = 253_402_300_799_999  # The end of 9999, after which no date can be rendered.
_ETAG: Final = re.compile(r"[\w.+/=:-]{1,128}", re.ASCII)
_HEADER_NAME: Final = re.compile(r"[0-9a-z!#$%&'*+.^_`|~-]*")  # RFC 9110, section 5.6.2
_system_headers: Final = attrgetter(
    *("content_type", "cache_control", "content_disposition", "content_encoding"),
    *("content_language", "expires", "redirect_location"),
)
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


# --- versions -------------------------------------------------------------------------------------
def check_version(version: NewVersion) -> None:
    """Raises: ValueError or S3Error unless SOS can store and serve the version."""
    _check_identity(version.key, version.origin)
    _require(version.follows is None or len(version.follows) == ORIGIN_BYTES, "invalid origin")
    check_time(version.modified_ms)
    if version.is_marker:
        has_content = version.size_bytes or version.tags or version.lock or version.parts
        _require(not has_content, "a delete marker has no body, tags or lock")
        return
    _require(_ETAG.fullmatch(version.etag), "the ETag is empty, too long or has odd characters")
    _require(version.size_bytes <= MULTIPART_BYTES_MAX, "the object is larger than 50 TB")
    _check_parts(version)
    _check_ciphertext(version)
    _check_headers(version.headers)
    check_tags(version.tags, OBJECT_TAGS_MAX)
    _check_lock(version.lock)
    if version.acl:
        _check_acl(version.acl)
    is_named = version.owner in ("", ROOT_ACCOUNT, NOBODY)
    _require(is_named or CANONICAL_ID.fullmatch(version.owner), "the owner is no canonical id")


def check_target(target: ImportedVersion) -> None:
    """Raises: ValueError."""
    _check_identity(target.key, target.origin)


def check_revision(revision: Revision) -> None:
    """Raises: ValueError, S3Error."""
    check_target(revision.target)
    check_tags(revision.tags or (), OBJECT_TAGS_MAX)
    _check_lock(revision.lock)


def _require(condition: object, reason: str) -> None:
    if not condition:
        raise ValueError(reason)


def _check_identity(key: str, origin: bytes) -> None:
    _require(0 < len(key.encode()) <= KEY_BYTES_MAX, f"a key has 1 to {KEY_BYTES_MAX} bytes")
    _require(len(origin) == ORIGIN_BYTES, "invalid origin")


def check_time(time_ms: int) -> None:
    """Raises: ValueError."""
    _require(time_ms <= _TIME_MS_MAX, "a date is after the year 9999")


def _check_lock(lock: ObjectLock | None) -> None:
    if lock is not None:
        check_time(lock.until_ms)


def _check_acl(acl: str) -> None:
    try:
        accounts_in(acl)
    except ValueError as error:
        raise ValueError("the ACL is neither a canned ACL nor a list of grants") from error


def _check_parts(version: NewVersion) -> None:
    if version.is_composite:
        _require(version.parts, "a composite checksum needs the sizes of the parts")
        algorithm = None if version.checksum is None else version.checksum.algorithm
        check_checksum_type(algorithm, composite=True)
    if not version.parts:
        return
    numbers = [part.number for part in version.parts]
    sizes = [part.size_bytes for part in version.parts]
    is_valid = numbers == sorted(set(numbers)) and numbers[0] >= 1 and numbers[-1] <= PARTS_MAX
    has_gaps = numbers[-1] != len(numbers)
    _require(is_valid and not (version.is_composite and has_gaps), "invalid part numbers")
    _require(sum(sizes) == version.size_bytes, "the parts do not add up to the size")
    _require(max(sizes) <= OBJECT_BYTES_MAX, "a part is larger than 5 GiB")
    _require(min([PART_BYTES_MIN, *sizes[:-1]]) == PART_BYTES_MIN, "a part is smaller than 5 MiB")


def _check_ciphertext(version: NewVersion) -> None:
    if (ciphertext := version.ciphertext) is None:
        return
    parts = ciphertext.parts
    _require(version.checksum, "an encrypted body needs its checksum")
    _require(len(parts) == len(version.parts), "each encrypted part needs its salt and digests")
    _require(parts or version.size_bytes <= OBJECT_BYTES_MAX, "the body is larger than 5 GiB")
    _require(all(len(part.salt) == SALT_BYTES for part in parts), "invalid salt")
    _require({len(ciphertext.md5), *(len(part.md5) for part in parts)} == {16}, "invalid MD5")


def _check_headers(headers: StoredHeaders) -> None:
    if headers == NO_HEADERS:
        return
    parse_storage_class({STORAGE_CLASS_HEADER: headers.storage_class})
    parse_redirect_location({REDIRECT_HEADER: headers.redirect_location or ""})
    names = "".join([name for name, _ in headers.user])
    values = "".join([value for _, value in headers.user])
    values += "".join(filter(None, _system_headers(headers)))
    _require(_HEADER_NAME.fullmatch(names), "a metadata name is not a lower-case header name")
    _require(not _CONTROL.search(values), "a header has a control character")
    # RFC 2047 encoding lengthens stored metadata, so S3's limit for a request cannot apply here.
    _require(len(names) + len(values) <= 2 * HEADER_BYTES_MAX, "the headers are too large")


# --- buckets --------------------------------------------------------------------------------------
class BucketImports:
    """Creates and configures the buckets of an import, on behalf of their owners."""

    def __init__(self, buckets: BucketService, clock: Clock, s3: S3Settings) -> None:
        self._buckets = buckets
        self._clock = clock
        self._s3 = s3

    async def find(self, session: CatalogSession, name: str) -> BucketLookup:
        """Return the bucket with its settings, if it exists."""

        def query(view: View) -> BucketLookup:
            bucket = view.bucket(name)
            info = None if bucket is None else _info(view, bucket)
            return BucketLookup(root_id=view.formation().owner_id, bucket=info)

        return await session.read(query)

    async def create(self, session: CatalogSession, new: NewBucket) -> Outcome:
        """Create the bucket, or add the versioning and lock that it lacks. Raises: ValueError."""
        check_bucket_name(new.name)
        check_time(new.created_ms or 0)
        owner = await session.read(lambda view: find_account(view, new.account))
        if owner is None:
            return Outcome(status=Status.NOT_FOUND, reason=f"there is no account {new.account}")
        operator = operator_id(owner)
        created = await session.propose(
            CreateBucket(
                access_key=operator,
                bucket=new.name,
                created_ms=self._clock.wall_ms() if new.created_ms is None else new.created_ms,
                settings=new_bucket_settings(self._s3),
            )
        )
        if created is Rejection.BUCKET_ALREADY_EXISTS:
            return Outcome(status=Status.CLIENT_WROTE, reason="another account owns the bucket")
        bucket = await session.read(lambda view: view.bucket(new.name))
        if bucket is None:
            return outcome_of(Rejection.NO_SUCH_BUCKET)
        versioning = Versioning.ENABLED if new.has_lock else new.versioning
        if bucket.versioning is Versioning.NEVER and versioning is not Versioning.NEVER:
            result = await self._buckets.set_versioning(session, operator, new.name, versioning)
            if not isinstance(result, Done):
                return outcome_of(result)
        if new.has_lock and not has_lock(bucket):
            result = await self._buckets.put_setting(
                session, operator, new.name, BucketSetting.OBJECT_LOCK, pack_retention(None)
            )
            if not isinstance(result, Done):
                return outcome_of(result)
        return DONE if isinstance(created, Done) else UNCHANGED

    async def put_setting(
        self, session: CatalogSession, name: str, new: Setting, *, replaces: bool, is_carried: bool
    ) -> Outcome:
        """Validate a document as a PUT of it does, and store it. Raises: ValueError, S3Error."""
        _require(len(new.document) <= XML_CONFIG_BYTES_MAX, "the document is larger than 1 MiB")
        # Only the conversion of a MinIO volume sends event rules. Other imports leave them out.
        is_event_rules = new.setting is BucketSetting.NOTIFICATION
        if is_event_rules:
            document = stored_setting(new.setting, new.document, name, is_stored=new.is_stored)
        else:
            document = stored_form(new, name)
        found = await session.read(lambda view: _stored_settings(view, name))
        if found is None:
            return outcome_of(Rejection.NO_SUCH_BUCKET)
        owner, present = found
        if new.setting is BucketSetting.POLICY and not is_carried:
            policy = parse_bucket_policy(document, name)
            document = await session.read(lambda view: bind_principals(view, document, policy))
        if new.setting is BucketSetting.WEBSITE and new.setting in present:
            document = with_own_pin(document, present[new.setting])
        if is_event_rules:
            level = session.peek(View.level)
            document = with_old_rules(document, present.get(new.setting, b""), level)
        stored = None if is_event_rules and not unpack_notifications(document) else document
        if present.get(new.setting) == stored:
            return UNCHANGED
        # Object lock without a default retention is what ``create`` stores.
        is_plain_lock = new.setting is BucketSetting.OBJECT_LOCK and (
            present.get(new.setting) == pack_retention(None)
        )
        if new.setting in present and not (replaces or is_plain_lock):
            return Outcome(status=Status.CLIENT_WROTE, reason="the bucket has another one in SOS")
        _check_against_others(name, new.setting, present | {new.setting: document})
        if new.setting is BucketSetting.ENCRYPTION:
            master_keys = await session.read(lambda view: view.get(MASTER_KEYS, None))
            _require(master_keys, f"the cluster has no master key: set {MASTER_KEY_SETTING}")
        operator = operator_id(owner)
        result = await self._buckets.put_setting(session, operator, name, new.setting, stored)
        return DONE if isinstance(result, Done) else outcome_of(result)


def _stored_settings(view: View, name: str) -> tuple[AccountId, dict[BucketSetting, bytes]] | None:
    """Return the owner and the settings of a bucket, if it exists."""
    if (bucket := view.bucket(name)) is None:
        return None
    found = {setting: view.setting(bucket.bucket_id, setting) for setting in BucketSetting}
    return bucket.owner, {
        setting: stored for setting, stored in found.items() if stored is not None
    }


def _info(view: View, bucket: BucketRecord) -> BucketInfo:
    return BucketInfo(
        owner=bucket.owner,
        versioning=bucket.versioning,
        has_lock=has_lock(bucket),
        is_empty=not (bucket.object_count or bucket.version_count),
        settings=settings_of(view, bucket),
    )


def stored_form(new: Setting, bucket: str) -> bytes:
    """Validate a setting, and return its stored document. Raises: ValueError, S3Error."""
    _require(new.setting in IMPORTED_SETTINGS, "this setting cannot be imported")
    if new.setting is not BucketSetting.ACL:
        return stored_setting(new.setting, new.document, bucket, is_stored=new.is_stored)
    _require(new.is_stored, "an ACL must be given in its stored form")
    _check_acl(new.document.decode())
    return new.document


def _check_against_others(
    bucket: str, changed: BucketSetting, settings: dict[BucketSetting, bytes]
) -> None:
    """Refuse what the bucket's public access block or its ownership controls forbid."""
    block = block_of(settings.get(BucketSetting.PUBLIC_ACCESS_BLOCK))
    acl = settings.get(BucketSetting.ACL, b"").decode()
    if changed is BucketSetting.POLICY and block.block_policy:
        is_open = parse_bucket_policy(settings[changed], bucket).is_public
        _require(not is_open, "the policy is public, and the bucket blocks public policies")
    if changed is BucketSetting.ACL and block.block_acls:
        _require(not is_public(acl), "the ACL is public, and the bucket blocks public ACLs")
    if changed in (BucketSetting.ACL, BucketSetting.OWNERSHIP) and acl not in OWNER_ONLY_ACLS:
        ownership = ownership_of(settings.get(BucketSetting.OWNERSHIP))
        _require(ownership is not Ownership.ENFORCED, "BucketOwnerEnforced allows no bucket ACL")
