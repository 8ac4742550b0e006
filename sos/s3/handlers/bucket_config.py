"""GET, PUT and DELETE of a bucket's configuration documents, and CORS evaluation.

One table describes all document types. The catalog stores a canonical encoding of each document,
and not the bytes that the client sent.
"""

import hashlib
from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.base.reporting.telemetry import log
from sos.catalog.rules.buckets.lifecycle import pause_scope
from sos.catalog.rules.feed.webhooks import webhook_names
from sos.catalog.schema.buckets.lifecycle import pack_rules, unpack_rules
from sos.catalog.schema.buckets.object_lock import pack_retention, unpack_retention
from sos.catalog.schema.buckets.website import pack_website
from sos.catalog.schema.feed.notifications import (
    pack_notifications,
    unpack_notifications,
    with_old_rules,
)
from sos.catalog.schema.model import BOUND_POLICY_START, CARRIED_POLICY_START, BucketSetting
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.encryption_default import BucketEncryption
from sos.catalog.store.reading.views import View
from sos.s3.access.buckets.bucket_settings import (
    REMOVED,
    Ownership,
    block_of,
    parse_block,
    parse_ownership,
    public_access_blocked,
    render_block,
    render_ownership,
)
from sos.s3.access.buckets.publishing import IF_ACCESS_HEADER, Access
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.anonymous_only import (
    with_denies_of_versions,
    with_former_limit,
    without_limit,
)
from sos.s3.access.policy.binding import bind_principals, shown_policy
from sos.s3.access.policy.ineffective import refuse_mistakes
from sos.s3.access.policy.minio_bucket import from_minio
from sos.s3.access.policy.parser import parse_bucket_policy, split_bindings
from sos.s3.access.policy.text import normalize_policy
from sos.s3.access.principals.principal import Principal
from sos.s3.documents.cors import (
    CorsRule,
    allow_all_rule,
    pack_cors,
    parse_cors,
    preflight_headers,
    render_cors,
    response_headers,
    unpack_cors,
)
from sos.s3.documents.encryption import (
    parse_bucket_encryption,
    render_bucket_encryption,
    with_own_key,
)
from sos.s3.documents.leading_slash import parse_leading_slash
from sos.s3.documents.lifecycle import (
    MINIMUM,
    MINIMUM_HEADER,
    check_lifecycle_headers,
    parse_lifecycle,
)
from sos.s3.documents.notification import (
    parse_notification,
    render_notification,
    unknown_destination,
)
from sos.s3.documents.object_lock import parse_lock_configuration, render_lock_configuration
from sos.s3.documents.tagging import (
    BUCKET_TAGS_MAX,
    pack_tags,
    parse_tagging,
    render_tagging,
    unpack_tags,
)
from sos.s3.documents.website import parse_website, render_stored_website
from sos.s3.errors import (
    AccessForbidden,
    InvalidBucketAclWithObjectOwnership,
    NoSuchBucketPolicy,
    NoSuchCORSConfiguration,
    NoSuchLeadingSlashConfiguration,
    NoSuchLifecycleConfiguration,
    NoSuchPublicAccessBlockConfiguration,
    NoSuchTagSet,
    NoSuchWebsiteConfiguration,
    ObjectLockConfigurationNotFoundError,
    OwnershipControlsNotFoundError,
    PreconditionFailed,
    S3Error,
    ServerSideEncryptionConfigurationNotFoundError,
)
from sos.s3.exchange import Exchange, Response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.handlers.slash_status import slash_status
from sos.s3.handlers.website_setting import delete_website, put_website
from sos.s3.handlers.website_status import website_status
from sos.s3.http.head import RequestHead
from sos.s3.protection.description import for_policy_reader
from sos.s3.protection.mirrors import describe_original
from sos.s3.protocol.body import read_document
from sos.s3.protocol.encryption import check_key_id
from sos.s3.routing.operations import DeleteBucketSetting, GetBucketSetting, PutBucketSetting
from sos.s3.routing.target import Target
from sos.s3.settings import S3Settings
from sos.service.catalog_access.session import SessionFactory
from sos.shared.leading_slash import render_leading_slash
from sos.shared.lifecycle_document import PAUSED_HEADER, render_lifecycle

if TYPE_CHECKING:
    from sos.s3.access.authorize import Check
    from sos.service.buckets.service import BucketService
    from sos.service.encryption.defaults import EncryptionDefaults

_CORS_REFUSED: Final = (
    "CORSResponse: This CORS request is not allowed. No CORS rule of the bucket matches its Origin,"
    " Access-Control-Request-Method and Access-Control-Request-Headers. Add one with PutBucketCors."
)
_MINIO_CORS_HINT: Final = (
    " Nodes started with --s3-compat minio allow every origin on buckets without CORS rules."
)
_NO_NOTIFICATIONS: Final = pack_notifications(())


class _DocumentType(Struct, frozen=True, kw_only=True):
    """How one type of document is parsed, stored and rendered.

    - ``default`` applies to a bucket that has never been configured, if it is not None.
    - ``removed`` is what a DELETE stores.
    - ``check`` builds, from the stored bytes, a check against the bucket's other settings.
    """

    to_stored: Callable[[bytes, str, bool], bytes]  # (document, bucket name, minio_compat)
    to_document: Callable[[bytes], bytes]
    missing: type[S3Error] | None  # None if ``default`` always applies instead
    put_status: int
    minio_put_status: int | None = None  # in MinIO mode, if it differs
    # Validates the headers of a PUT.
    check_headers: Callable[[Mapping[str, str]], None] = lambda headers: None
    headers: tuple[tuple[str, str], ...] = ()  # added to GET and PUT responses
    default: bytes | None = None
    removed: bytes | None = None
    check: Callable[[bytes, str], Check] | None = None
    content_type: str = "application/xml"


def _check_public_policy(policy: bytes, bucket: str) -> Check:
    """Reject a public policy while BlockPublicPolicy is set (S3 API: PutPublicAccessBlock)."""
    is_public = parse_bucket_policy(policy, bucket).is_public

    def check(_: Principal, rules: BucketRules) -> None:
        if is_public and rules.block.block_policy:
            raise NotAllowed(public_access_blocked("policy", "BlockPublicPolicy"))

    return check


def _check_no_bucket_acl(stored: bytes, _: str) -> Check:
    """Reject BucketOwnerEnforced while the bucket's ACL has grants for other accounts."""

    def check(_: Principal, rules: BucketRules) -> None:
        if stored == Ownership.ENFORCED.value.encode() and rules.acl:
            message = (
                f"{InvalidBucketAclWithObjectOwnership.default_message}."
                " Make the bucket's ACL private with PutBucketAcl first."
            )
            raise NotAllowed(InvalidBucketAclWithObjectOwnership(message=message))

    return check


async def _check_webhooks(exchange: Exchange, stored: bytes) -> None:
    """Check that a notification configuration names only registered webhooks."""
    registered = await exchange.session.read(webhook_names)
    for rule in unpack_notifications(stored):
        if rule.webhook not in registered:
            raise unknown_destination(rule.arn)


_DOCUMENT_TYPES: Final = {
    BucketSetting.TAGGING: _DocumentType(
        to_stored=lambda data, *_: pack_tags(parse_tagging(data, BUCKET_TAGS_MAX)),
        to_document=lambda stored: render_tagging(unpack_tags(stored)),
        missing=NoSuchTagSet,
        put_status=204,
        minio_put_status=200,  # MinIO's JavaScript SDK accepts no other status
    ),
    BucketSetting.CORS: _DocumentType(
        to_stored=lambda data, *_: pack_cors(parse_cors(data)),
        to_document=lambda stored: render_cors(unpack_cors(stored)),
        missing=NoSuchCORSConfiguration,
        put_status=200,
    ),
    BucketSetting.LIFECYCLE: _DocumentType(
        to_stored=lambda data, _, minio: pack_rules(parse_lifecycle(data, minio_compat=minio)),
        to_document=lambda stored: render_lifecycle(unpack_rules(stored)),
        missing=NoSuchLifecycleConfiguration,
        put_status=200,
        check_headers=check_lifecycle_headers,
        headers=((MINIMUM_HEADER, MINIMUM),),
    ),
    BucketSetting.POLICY: _DocumentType(
        to_stored=lambda data, bucket, minio: normalize_policy(data, bucket, minio_compat=minio),
        to_document=lambda stored: stored,
        missing=NoSuchBucketPolicy,
        put_status=204,
        check=_check_public_policy,
        content_type="application/json",
    ),
    BucketSetting.OWNERSHIP: _DocumentType(
        to_stored=lambda data, *_: parse_ownership(data),
        to_document=render_ownership,
        missing=OwnershipControlsNotFoundError,
        put_status=200,
        default=Ownership.ENFORCED.value.encode(),
        removed=REMOVED,
        check=_check_no_bucket_acl,
    ),
    BucketSetting.PUBLIC_ACCESS_BLOCK: _DocumentType(
        to_stored=lambda data, *_: parse_block(data),
        to_document=render_block,
        missing=NoSuchPublicAccessBlockConfiguration,
        put_status=200,
        default=b"1111",
        removed=REMOVED,
    ),
    BucketSetting.OBJECT_LOCK: _DocumentType(
        to_stored=lambda data, *_: pack_retention(parse_lock_configuration(data)),
        to_document=lambda stored: render_lock_configuration(unpack_retention(stored)),
        missing=ObjectLockConfigurationNotFoundError,
        put_status=200,
    ),
    BucketSetting.ENCRYPTION: _DocumentType(
        to_stored=lambda data, *_: parse_bucket_encryption(data),
        to_document=render_bucket_encryption,
        missing=ServerSideEncryptionConfigurationNotFoundError,
        put_status=200,
    ),
    BucketSetting.NOTIFICATION: _DocumentType(
        to_stored=lambda data, _, minio: pack_notifications(
            parse_notification(data, minio_compat=minio)
        ),
        to_document=lambda stored: render_notification(unpack_notifications(stored)),
        missing=None,
        put_status=200,
        default=_NO_NOTIFICATIONS,
    ),
    BucketSetting.LEADING_SLASH: _DocumentType(
        to_stored=lambda data, *_: parse_leading_slash(data),
        to_document=render_leading_slash,
        missing=NoSuchLeadingSlashConfiguration,
        put_status=200,
    ),
    BucketSetting.WEBSITE: _DocumentType(
        to_stored=lambda data, *_: pack_website(parse_website(data)),
        to_document=render_stored_website,
        missing=NoSuchWebsiteConfiguration,
        put_status=200,
    ),
}


def stored_setting(setting: BucketSetting, data: bytes, bucket: str, *, is_stored: bool) -> bytes:
    """Validate an imported document, which may have MinIO's spelling, and return its stored form.

    With ``is_stored``, ``data`` is the stored form from a backup. Raises: S3Error, ValueError.
    """
    kind = _DOCUMENT_TYPES[setting]
    if is_stored:
        if data == kind.removed:
            return data
        if _has_bindings(setting, data):
            parse_bucket_policy(data, bucket)
            return data
        try:
            data = kind.to_document(data)
        except (TypeError, LookupError) as error:
            raise ValueError("the stored document cannot be decoded") from error
    return kind.to_stored(data, bucket, True)


def _has_bindings(setting: BucketSetting, stored: bytes) -> bool:
    return setting is BucketSetting.POLICY and stored.startswith(BOUND_POLICY_START)


async def _keeping_limit(exchange: Exchange, bucket: str, data: bytes) -> bytes:
    def query(view: View) -> str:
        record = view.bucket(bucket)
        previous = view.setting(record.bucket_id, BucketSetting.POLICY) if record else None
        return shown_policy(view, previous.decode()) if previous else "{}"

    return with_former_limit(data, await exchange.session.read(query), bucket)


async def _bound_policy(exchange: Exchange, bucket: str, document: bytes) -> bytes:
    """Check a bucket policy for mistakes, and bind its principals. Raises: MalformedPolicy."""
    policy = parse_bucket_policy(document, bucket)
    exchange.audit.note_arguments(is_public=policy.is_public)

    def query(view: View) -> bytes:
        if not exchange.session.lookups.is_valid_key(view, exchange.access_key):
            raise rejected(Rejection.INVALID_ACCESS_KEY, exchange, bucket)
        record = view.bucket(bucket)
        previous = view.setting(record.bucket_id, BucketSetting.POLICY) if record else None
        shown = previous and shown_policy(view, previous.decode())
        refuse_mistakes(policy, split_bindings(document)[1], shown)
        return bind_principals(view, document, policy, previous)

    stored = await exchange.session.read(query)
    if stored.startswith(CARRIED_POLICY_START):
        parse_bucket_policy(stored, bucket)  # Inherited notes select a grammar with more limits.
    return stored


async def _require_seen_access(exchange: Exchange, bucket: str) -> None:
    """Tie a request with ``IF_ACCESS_HEADER`` to the access epoch at which the header matches."""
    if (digest := exchange.head.headers.get(IF_ACCESS_HEADER)) is None:
        return

    def matching_epoch(view: View) -> int:
        if (record := view.bucket(bucket)) is None:
            raise rejected(Rejection.NO_SUCH_BUCKET, exchange, bucket)
        policy = view.setting(record.bucket_id, BucketSetting.POLICY)
        if policy and _has_bindings(BucketSetting.POLICY, policy):
            policy = shown_policy(view, policy.decode()).encode()
        block = block_of(view.setting(record.bucket_id, BucketSetting.PUBLIC_ACCESS_BLOCK))
        if Access(policy, block).digest() != digest:
            raise PreconditionFailed(IF_ACCESS_HEADER)
        return record.access_epoch

    def check(_: Principal, rules: BucketRules) -> None:
        if rules.access_epoch != epoch:
            raise NotAllowed(PreconditionFailed(IF_ACCESS_HEADER))

    epoch = await exchange.session.read(matching_epoch)
    exchange.authorization.require(check)


async def _protection(exchange: Exchange, bucket: str) -> Response:
    def query(view: View) -> bytes:
        if (record := view.bucket(bucket)) is None:
            raise rejected(Rejection.NO_SUCH_BUCKET, exchange, bucket)
        return for_policy_reader(describe_original(view, record)).pack()

    headers = [("Content-Type", "application/octet-stream")]
    return Response(headers=headers, body=await exchange.session.read(query))


class SettingHandlers:
    """Handles configuration documents, and applies a bucket's CORS rules to requests."""

    def __init__(
        self,
        buckets: BucketService,
        defaults: EncryptionDefaults,
        sessions: SessionFactory,
        checker: BucketChecker,
        settings: S3Settings,
    ) -> None:
        self._buckets = buckets
        self._defaults = defaults
        self._sessions = sessions
        self._checker = checker
        self._settings = settings

    @handles(GetBucketSetting)
    async def get(self, exchange: Exchange, operation: GetBucketSetting) -> Response:
        """Return the current document. Raises: the 404 error of its type."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        found = await self._buckets.find_setting(
            exchange.session, exchange.access_key, operation.bucket, operation.setting
        )
        if isinstance(found, Rejection):
            raise rejected(found, exchange, operation.bucket)
        if operation.wants_status and operation.setting is BucketSetting.LEADING_SLASH:
            return await slash_status(exchange, operation.bucket)
        if operation.wants_status:
            return await website_status(exchange, operation.bucket, self._settings)
        if operation.wants_protection:
            return await _protection(exchange, operation.bucket)
        kind = _DOCUMENT_TYPES[operation.setting]
        stored = kind.default if found is None else found
        is_encryption = operation.setting is BucketSetting.ENCRYPTION
        if (
            stored is None
            and is_encryption
            and await self._defaults.is_cluster_wide(exchange.session)
        ):
            stored = BucketEncryption(has_bucket_key=False, blocks_customer_keys=False).pack()
        if stored is None or stored == kind.removed:
            assert kind.missing is not None
            raise kind.missing(operation.bucket)
        if is_encryption:
            stored = with_own_key(stored, self._settings.kms_key)
        if _has_bindings(operation.setting, stored):
            text = stored.decode()
            stored = await exchange.session.read(lambda view: shown_policy(view, text).encode())
        is_minio_client = exchange.head.headers.get("user-agent", "").startswith("MinIO ")
        if operation.setting is BucketSetting.POLICY and is_minio_client:
            stored = without_limit(stored)
        headers = [("Content-Type", kind.content_type), *kind.headers]
        if operation.setting is BucketSetting.LIFECYCLE:
            scope = await exchange.session.read(lambda view: pause_scope(view, operation.bucket))
            if scope:
                headers.append((PAUSED_HEADER, scope))
        return Response(headers=headers, body=kind.to_document(stored))

    @handles(PutBucketSetting)
    async def put(self, exchange: Exchange, operation: PutBucketSetting) -> Response:
        """Store the document. It affects every later request on every node."""
        kind = _DOCUMENT_TYPES[operation.setting]
        kind.check_headers(exchange.head.headers)
        await self._checker.check_access(exchange, operation)
        bucket = operation.bucket
        data = await read_document(exchange, operation.body)
        # A policy's condition can hold a secret, such as a Referer, so no document is logged.
        exchange.audit.note_arguments(document=f"sha256:{hashlib.sha256(data).hexdigest()}")
        await _require_seen_access(exchange, bucket)
        if operation.setting is BucketSetting.WEBSITE:
            await put_website(exchange, bucket, data)
            return Response(status=kind.put_status)
        if operation.setting is BucketSetting.POLICY and self._settings.minio_compat:
            translated, ignored = from_minio(data, exchange.caller.principal.number)
            if ignored:
                log.warning("s3.policy.parts_ignored", bucket=bucket, parts=", ".join(ignored))
            if translated is None:
                await self._remove(exchange, bucket, operation.setting)
                return Response(status=kind.put_status)
            data = translated
        if operation.setting is BucketSetting.POLICY:
            data = await _keeping_limit(exchange, bucket, data)
            if self._settings.minio_compat:
                data = with_denies_of_versions(data, bucket)
        document = kind.to_stored(data, bucket, self._settings.minio_compat)
        if operation.setting is BucketSetting.POLICY:
            document = await _bound_policy(exchange, bucket, document)
        elif operation.setting is BucketSetting.ENCRYPTION:
            check_key_id(BucketEncryption.unpack(document).kms_key_id, self._settings.kms_key)
            await self._defaults.check_master_key()
        elif operation.setting is BucketSetting.NOTIFICATION:
            if document == _NO_NOTIFICATIONS:
                await self._remove(exchange, bucket, operation.setting)
                return Response(status=kind.put_status)
            await _check_webhooks(exchange, document)
            previous = await self._buckets.find_setting_of(
                exchange.session, bucket, operation.setting
            )
            document = with_old_rules(document, previous or b"", exchange.session.peek(View.level))
        if kind.check is not None:
            exchange.authorization.require(kind.check(document, bucket))
        await self._change(exchange, bucket, operation.setting, document)
        status = kind.minio_put_status if self._settings.minio_compat else None
        return Response(status=status or kind.put_status, headers=[*kind.headers])

    @handles(DeleteBucketSetting)
    async def delete(self, exchange: Exchange, operation: DeleteBucketSetting) -> Response:
        """Remove the document. This also succeeds if there is none."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        await _require_seen_access(exchange, operation.bucket)
        await self._remove(exchange, operation.bucket, operation.setting)
        return Response(status=204)

    async def _remove(self, exchange: Exchange, bucket: str, setting: BucketSetting) -> None:
        if setting is BucketSetting.WEBSITE:
            await delete_website(exchange, bucket)
        else:
            await self._change(exchange, bucket, setting, _DOCUMENT_TYPES[setting].removed)

    async def _change(
        self, exchange: Exchange, bucket: str, setting: BucketSetting, document: bytes | None
    ) -> None:
        result: Any = await self._buckets.put_setting(
            exchange.session, exchange.access_key, bucket, setting, document
        )
        if isinstance(result, Rejection):
            raise rejected(result, exchange, bucket)
        assert isinstance(result, Done), f"the catalog answered {type(result).__name__}"
        if setting is BucketSetting.ENCRYPTION:
            await self._defaults.wait_for_gateways()

    # --- cross-origin requests ------------------------------------------------------------------
    async def preflight(self, head: RequestHead, target: Target) -> Response:
        """Answer a CORS preflight. Raises: AccessForbidden if no rule matches; Unavailable."""
        method = head.headers.get("access-control-request-method", "")
        headers = preflight_headers(
            await self._cors_rules(head, target),
            origin=head.headers["origin"],
            method=method,
            requested=head.headers.get("access-control-request-headers", ""),
        )
        if headers is None:
            # Preflights are anonymous: the text must not depend on the bucket or its rules.
            hint = "" if self._settings.minio_compat else _MINIO_CORS_HINT
            raise AccessForbidden(method, target.resource.value, message=_CORS_REFUSED + hint)
        return Response(headers=headers)

    async def cors_headers(self, head: RequestHead, target: Target) -> list[tuple[str, str]]:
        """Return the CORS headers for a request that has an ``Origin``. Raises: Unavailable."""
        rules = await self._cors_rules(head, target)
        return response_headers(rules, origin=head.headers["origin"], method=head.method)

    async def _cors_rules(self, head: RequestHead, target: Target) -> tuple[CorsRule, ...]:
        """Return the bucket's CORS rules. If it has none, MinIO mode allows its origins."""
        session = self._sessions.internal()  # CORS rules apply before authentication
        stored = await self._buckets.find_cors(session, target.bucket)
        if stored is not None:
            return unpack_cors(stored)
        origin = head.headers["origin"]
        patterns = self._settings.default_cors_origins
        is_listed = any(fnmatchcase(origin, pattern) for pattern in patterns)
        return (allow_all_rule(origin),) if is_listed else ()
