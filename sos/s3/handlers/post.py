"""PostObject: an upload from an HTML form, authenticated by a signed policy in its fields."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from copy import replace
from typing import TYPE_CHECKING, Final
from urllib.parse import urlencode, urlsplit

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import KEY_BYTES_MAX, OBJECT_BYTES_MAX
from sos.base.names.bucket_names import is_bucket_name
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import Stored, StoredHeaders
from sos.catalog.schema.results import Rejection
from sos.catalog.store.reading.views import View
from sos.s3.access.authorizer import Authorizer
from sos.s3.access.policy.context import FORM
from sos.s3.auth.authenticate import Authenticator
from sos.s3.auth.caller import ANONYMOUS_CALLER, Caller
from sos.s3.auth.post_policy import (
    PostPolicy,
    check_policy,
    claimed_access_key,
    expand_file_name,
    parse_form_claim,
    parse_policy,
)
from sos.s3.auth.sigv4 import UNSIGNED
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.object_lock import LOCK_HEADERS, parse_lock_headers
from sos.s3.documents.tagging import OBJECT_TAGS_MAX, parse_tagging
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import (
    EntityTooLarge,
    EntityTooSmall,
    InvalidArgument,
    KeyTooLongError,
    MalformedPOSTRequest,
    NoSuchBucket,
)
from sos.s3.exchange import XML, RawBody, Response
from sos.s3.http.head import RequestHead, check_header
from sos.s3.leading_slash import resolve_key
from sos.s3.protocol.body import read_piece
from sos.s3.protocol.checksums import BodyDigests, DigestPlan, checksum_headers, parse_digests
from sos.s3.protocol.encryption import (
    ENCRYPTION_HEADERS,
    KEY_ID_HEADER,
    check_key_id,
    parse_bucket_key,
    parse_encryption,
)
from sos.s3.protocol.form import FIELD_BYTES_MAX, FormParser, parse_boundary
from sos.s3.protocol.metadata import (
    META_PREFIX,
    REDIRECT_HEADER,
    SYSTEM_NAMES,
    parse_stored_headers,
)
from sos.s3.routing.addressing import object_url
from sos.s3.routing.operations import PostObject
from sos.s3.routing.operations.common import parse_new_object_acl
from sos.s3.routing.target import Target as RequestTarget
from sos.s3.routing.unsupported_headers import refuse_headers
from sos.s3.settings import S3Settings
from sos.service.catalog_access.session import SessionFactory
from sos.service.encryption.defaults import EncryptionDefaults
from sos.service.objects.requests import ObjectRef, PutRequest, UploadDigests
from sos.service.objects.service import ObjectService
from sos.shared.xml_text import DECLARATION, element

if TYPE_CHECKING:
    from sos.s3.client import Client

# A form is not authenticated by these HTTP headers, and they do not affect what it stores.
_INEFFECTIVE_HEADERS: Final = ("x-amz-", "if-", "authorization")
_STATUSES: Final = {"200": 200, "201": 201, "204": 204}


class PostHandlers:
    """Authenticates and stores form uploads."""

    def __init__(
        self,
        objects: ObjectService,
        sessions: SessionFactory,
        defaults: EncryptionDefaults,
        authenticator: Authenticator,
        authorizer: Authorizer,
        cluster: ClusterInfo,
        settings: S3Settings,
        clock: Clock,
    ) -> None:
        self._objects = objects
        self._sessions = sessions
        self._defaults = defaults
        self._authenticator = authenticator
        self._authorizer = authorizer
        self._cluster = cluster
        self._settings = settings
        self._clock = clock

    async def authorize_form(
        self, head: RequestHead, target: RequestTarget, raw: RawBody, client: Client
    ) -> Callable[[], Awaitable[Response]]:
        """Read the fields that precede the file, and authenticate and authorize the upload.

        Returns a function that stores the file and responds with 200, 201, 204 or 303.
        """
        bucket = target.bucket
        parser = FormParser(parse_boundary(head.headers.get("content-type", "")))
        first = await _read_fields(parser, raw)
        fields = _without_empty(parser.fields)
        if not is_bucket_name(bucket):
            raise NoSuchBucket(bucket)
        if "key" not in fields:
            raise InvalidArgument(
                "key", "", message="Bucket POST must contain a field named 'key'."
            )
        client.key = fields["key"]
        caller, policy = await self._authenticate(fields, bucket, client)
        fields = expand_file_name(fields, parser.file_name, policy)
        if policy is not None:
            check_policy(policy, fields, bucket=bucket, now_ms=self._clock.wall_ms())
        name = client.key = await resolve_key(self._sessions.internal(), bucket, fields["key"])
        _check_name(name)
        tags = (
            parse_tagging(fields["tagging"].encode(), OBJECT_TAGS_MAX)
            if "tagging" in fields
            else ()
        )
        acl, headers = _stored_headers(fields, self._settings.minio_compat)
        lock = parse_lock_headers(fields)
        is_secure = client.scheme == "https" or self._settings.superset
        encryption = parse_encryption(fields, is_secure=is_secure)
        check_key_id(fields.get(KEY_ID_HEADER), self._settings.kms_key)
        has_bucket_key = parse_bucket_key(fields)
        policy_head = _head_for_policies(head, fields)
        operation = PostObject(bucket=bucket, key=name, acl=acl, tags=tags, lock=lock)
        assert client.audit is not None
        client.audit.note_operation(operation)
        session = self._authorizer.begin_form(
            caller, operation, policy_head, client, "" if policy is None else FORM
        )
        body = _FormFile(
            parser,
            raw,
            first,
            parse_digests(fields, UNSIGNED),
            None if policy is None else policy.length,
        )
        request = PutRequest(
            target=ObjectRef(caller.service_id, bucket, name),
            headers=headers,
            tags=tags,
            lock=lock,
            is_form=session.peek(View.level) >= LEVEL_SAFE_DEFAULTS,
            encryption=await self._defaults.for_write(
                session, bucket, encryption, has_bucket_key=has_bucket_key
            ),
        )
        subject = Subject(bucket=bucket, key=name, access_key=caller.access_key)
        rejection = await self._objects.check_write(session, request.target, request.condition)
        if rejection is not None:
            raise s3_error_for(rejection, subject)
        # The request's length includes the fields around the file.
        file_bytes = int(head.headers.get("content-length", 0)) - 2 * FIELD_BYTES_MAX
        if file_bytes <= body.size_max:  # Otherwise the answer is EntityTooLarge.
            self._objects.check_room(bucket, file_bytes)

        async def store() -> Response:
            result = await self._objects.put(session, request, body)
            if isinstance(result, Rejection):
                raise s3_error_for(result, subject)
            assert isinstance(result, Stored)
            response = self._response(head, client, fields, bucket, name, result)
            reported = self._cluster.encryption_headers(result, encryption)
            return replace(response, headers=[*response.headers, *reported])

        return store

    async def _authenticate(
        self, fields: Mapping[str, str], bucket: str, client: Client
    ) -> tuple[Caller, PostPolicy | None]:
        """Return the caller that signed the form, and its policy. An unsigned form is anonymous.

        Raises: AccessDenied, InvalidAccessKeyId, SignatureDoesNotMatch and other S3 errors.
        """
        if access_key := claimed_access_key(fields):
            client.note_claim(access_key)
        claim = parse_form_claim(fields, self._settings)
        if claim is None:
            await self._authenticator.check_anonymous(bucket)
            return ANONYMOUS_CALLER, None
        caller = await self._authenticator.authenticate_form(claim)
        client.note_caller(caller)
        return caller, parse_policy(claim.policy)

    def _response(
        self,
        head: RequestHead,
        client: Client,
        fields: Mapping[str, str],
        bucket: str,
        key: str,
        result: Stored,
    ) -> Response:
        etag = f'"{result.etag}"'
        location = object_url(
            self._settings, client.scheme, head.headers.get("host", ""), bucket, key
        )
        headers = [("ETag", etag), *checksum_headers(result.checksum)]
        headers += self._cluster.written_version_headers(result.version)
        redirect = fields.get("success_action_redirect") or fields.get("redirect", "")
        redirect_url = _redirect(redirect, urlencode({"bucket": bucket, "key": key, "etag": etag}))
        if redirect_url is not None:
            return Response(status=303, headers=[*headers, ("Location", redirect_url)])
        headers.append(("Location", location))
        status = _STATUSES.get(fields.get("success_action_status", ""), 204)
        if status != 201:
            return Response(status=status, headers=headers)
        values = {"Location": location, "Bucket": bucket, "Key": key, "ETag": etag}
        content = "".join([element(name, value) for name, value in values.items()])
        # Unlike other results, this one has no namespace in S3.
        body = f"{DECLARATION}<PostResponse>{content}</PostResponse>".encode()
        return Response(status=201, headers=[XML, *headers], body=body)


async def _read_fields(parser: FormParser, raw: RawBody) -> list[bytes]:
    """Read up to the start of the file, and return the file's bytes that were already read."""
    while not parser.in_file:
        piece = await read_piece(raw)
        if not piece:
            parser.finish()
            raise MalformedPOSTRequest
        first = parser.feed(piece)
    return first


def _without_empty(fields: Mapping[str, str]) -> dict[str, str]:
    """Treat empty fields as absent, because browsers also send inputs that were left empty.

    No condition is lost: a form policy compares an absent field as an empty one.
    """
    return {
        name: value
        for name, value in fields.items()
        if value or name == "key" or name.startswith(META_PREFIX)
    }


def _head_for_policies(head: RequestHead, fields: Mapping[str, str]) -> RequestHead:
    """The head that bucket policies see. Only what takes effect may satisfy a condition."""
    headers = {
        name: value
        for name, value in head.headers.items()
        if not name.startswith(_INEFFECTIVE_HEADERS)
    }
    return replace(head, headers=headers | _as_headers(fields), query=(), params={})


def _as_headers(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the fields that correspond to ``x-amz-`` headers, for policy conditions."""
    found = {name: value for name, value in fields.items() if name.startswith("x-amz-")}
    return found | ({"x-amz-acl": fields["acl"]} if "acl" in fields else {})


def _stored_headers(fields: Mapping[str, str], minio_compat: bool) -> tuple[str, StoredHeaders]:
    """Return the ACL and the headers that a PUT with these fields as headers would store.

    Raises: InvalidArgument for a value that is not a valid header; NotImplemented,
    InvalidStorageClass, InvalidRedirectLocation, MetadataTooLarge.
    """
    refuse_headers(fields, LOCK_HEADERS | ENCRYPTION_HEADERS | {REDIRECT_HEADER})
    acl = parse_new_object_acl({**fields, **_as_headers(fields)})
    stored = parse_stored_headers(fields, minio_compat=minio_compat)
    for name, value in fields.items():
        if name in SYSTEM_NAMES or name.startswith(META_PREFIX):
            check_header(name, value)
    return acl, stored


def _redirect(url: str, query: str) -> str | None:
    """Return ``url`` with ``query`` appended, or None if it is not a valid HTTP URL.

    The object is already stored, so an invalid URL is ignored and causes no error.
    """
    try:
        parts = urlsplit(url)
    except ValueError:
        return None
    if parts.scheme not in ("http", "https") or not url.isprintable():
        return None
    return f"{url}{'&' if parts.query else '?'}{query}"


def _check_name(name: str) -> None:
    size_bytes = len(name.encode())
    if not name:
        raise InvalidArgument("key", "", message="User key must have a length greater than 0.")
    if size_bytes > KEY_BYTES_MAX:
        raise KeyTooLongError(str(size_bytes), str(KEY_BYTES_MAX))


class _FormFile:
    """An ``UploadBody`` over the file field of a form."""

    expected_bytes: int | None = None

    def __init__(
        self,
        parser: FormParser,
        raw: RawBody,
        first: list[bytes],
        plan: DigestPlan,
        length: tuple[int, int] | None,
    ) -> None:
        self._parser = parser
        self._raw = raw
        self._first = first
        self._running = BodyDigests(plan)
        self._size_min, self.size_max = length or (0, OBJECT_BYTES_MAX)
        self._digests: UploadDigests | None = None

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        """Yield the bytes of the file.

        Raises: EntityTooLarge, EntityTooSmall, MalformedPOSTRequest, BadDigest, IncompleteBody,
        RequestTimeout.
        """
        size = 0
        pieces = self._first
        while True:
            for piece in pieces:
                size += len(piece)
                if size > min(self.size_max, OBJECT_BYTES_MAX):
                    raise EntityTooLarge(str(size), str(self.size_max))
                self._running.update(piece)
                yield piece
            data = await read_piece(self._raw)
            if not data:
                break
            pieces = self._parser.feed(data)
        self._parser.finish()
        if size < self._size_min:
            raise EntityTooSmall(str(size), str(self._size_min))
        verified = self._running.finish()
        self._digests = UploadDigests(verified.md5, verified.checksum)

    async def read_whole(self) -> bytes:
        """Read all bytes. Use this only for a body that is known to be small."""
        return b"".join([piece async for piece in self])

    def digests(self) -> UploadDigests:
        """Return the digests. The body must have been read to its end."""
        assert self._digests is not None, "the body was not read to its end"
        return self._digests
