"""Fuzz targets for every parser of client input. ``frames`` has those for cluster messages.

A target takes bytes and returns a comparable value. For an incremental parser, the value must not
depend on how the input is split. A target may raise only ``S3Error`` or ``WireError``; any other
exception would cause a 500 or a dropped connection. The reader of MinIO's files raises ``Fault``.
"""

from base64 import b64encode
from collections.abc import Callable
from itertools import pairwise
from typing import Final

from sos.catalog.schema.buckets.lifecycle import pack_rules, unpack_rules
from sos.catalog.schema.buckets.object_lock import pack_retention, unpack_retention
from sos.catalog.schema.model import ObjectLock
from sos.catalog.schema.security.condition_keys import KEYS
from sos.catalog.schema.security.condition_keys import Kind as ValueKind
from sos.minio.volume.model import Fault
from sos.s3.access.buckets.acl import parse_acl_document, render_acl
from sos.s3.access.buckets.bucket_settings import (
    parse_block,
    parse_ownership,
    render_block,
    render_ownership,
)
from sos.s3.access.policy.model import PolicyRequest
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.auth import sigv2
from sos.s3.auth.post_policy import check_policy, parse_policy
from sos.s3.auth.sigv4 import parse_authorization, parse_payload
from sos.s3.documents.cors import pack_cors, parse_cors, render_cors, unpack_cors
from sos.s3.documents.create_bucket import parse_create_bucket
from sos.s3.documents.lifecycle import parse_lifecycle
from sos.s3.documents.listing import (
    open_token,
    parse_list_parameters,
    parse_max_buckets,
    parse_upload_marker,
    parse_version_marker,
)
from sos.s3.documents.multipart import parse_complete
from sos.s3.documents.object_lock import (
    parse_legal_hold,
    parse_lock_configuration,
    parse_retention,
    render_lock_configuration,
    render_retention,
)
from sos.s3.documents.tagging import pack_tags, parse_tagging, parse_tagging_header, unpack_tags
from sos.s3.errors import S3Error
from sos.s3.http.head import RequestHead, parse_head, parse_query, printable
from sos.s3.http.parser import TransferDecoder, WireError
from sos.s3.http.parser import parse_head as parse_wire
from sos.s3.protocol.conditional import parse_read_conditions
from sos.s3.protocol.form import FormParser, parse_boundary
from sos.s3.protocol.version_ids import parse_position_marker, parse_version_id
from sos.s3.protocol.xml import parse_delete, parse_versioning, render_error
from sos.s3.routing.parsing import parse_operation
from sos.s3.routing.target import parse_target
from sos.s3.settings import S3Settings
from sos.shared.dates import parse_amz_date, parse_http_date
from sos.shared.lifecycle_document import render_lifecycle
from tests.support.fuzz.frames import DECODERS
from tests.support.fuzz.minio_metadata import read_file, read_journal
from tests.support.s3.chunks import TRAILER, decode

NOW_MS: Final = 1_790_000_000_000
SECRET: Final = bytes(range(32))
SETTINGS: Final = S3Settings(domains=("s3.example.com",))
DECODED_BYTES: Final = 16
BOUNDARY: Final = b"edge"
_WITHOUT_OPERATION: Final = frozenset({"PostObject", "Preflight"})


def verdict(parser: Callable[[bytes], object], data: bytes) -> str:
    """Return "read" if ``data`` parses, or else the error code.

    An S3 error must also render as an error document.
    """
    try:
        parser(data)
    except S3Error as error:
        render_error(error, resource="/b/k", request_id="1", host_id="2")
        return error.code
    except WireError:
        return "WireError"
    except Fault as fault:
        return str(fault).partition(":")[0]
    return "read"


# --- heads ----------------------------------------------------------------------------------------
def _head(data: bytes) -> RequestHead:
    return parse_head(parse_wire(data))


def _operation(data: bytes) -> object:
    head = _head(data)
    target = parse_target(head, SETTINGS)
    if target.label in _WITHOUT_OPERATION:
        return target
    payload = parse_payload(head.headers.get("x-amz-content-sha256", "UNSIGNED-PAYLOAD"))
    for presigned in (False, True):
        parse_operation(target, head, payload, SETTINGS, presigned=presigned)
    return target


def _authorization(data: bytes) -> object:
    head = _head(data)
    if sigv2.is_used(head):
        claim = sigv2.parse_claim(head, parse_target(head, SETTINGS), SETTINGS, NOW_MS)
        return [sigv2.sign("secret", text) for text in claim.strings_to_sign]
    return parse_authorization(head, region="us-east-1", now_ms=NOW_MS)


def _query(data: bytes) -> object:
    """Parse a listing query with every parser, even if an earlier one rejects it."""
    params = dict(parse_query(data.decode("utf-8", "surrogateescape")))
    readers: tuple[Callable[[dict[str, str]], object], ...] = (
        parse_list_parameters,
        parse_max_buckets,
        parse_upload_marker,
        parse_version_marker,
    )
    refused = None
    for reader in readers:
        try:
            reader(params)
        except S3Error as error:
            refused = error
    if refused is not None:
        raise refused
    return params


def _range(data: bytes) -> object:
    text = data.decode("latin-1")
    headers = {"range": text, "if-range": text, "if-modified-since": text, "if-none-match": text}
    conditions = parse_read_conditions({"range": text}, {})
    parse_read_conditions(headers, {})
    return conditions.range


def _dates(data: bytes) -> object:
    text = data.decode("latin-1")
    return parse_http_date(text), parse_amz_date(text)


def _ids(data: bytes) -> object:
    text = data.decode("latin-1")
    parse_position_marker(SECRET, text)
    try:
        parse_version_id(SECRET, text)
    except S3Error:
        return open_token(SECRET, text)
    return text


# --- bodies ---------------------------------------------------------------------------------------
def _tagging_header(data: bytes) -> object:
    return parse_tagging_header(data.decode("latin-1"))


def _tagging(data: bytes) -> object:
    tags = parse_tagging(data, 10)
    assert unpack_tags(pack_tags(tags)) == tags
    return tags


def _cors(data: bytes) -> object:
    rules = parse_cors(data)
    assert unpack_cors(pack_cors(rules)) == rules
    assert parse_cors(render_cors(rules)) == rules
    return rules


def _lifecycle(data: bytes) -> object:
    rules = parse_lifecycle(data)
    assert unpack_rules(pack_rules(rules)) == rules
    assert parse_lifecycle(render_lifecycle(rules)) == rules
    return rules


def _locks(data: bytes) -> object:
    """Parse a default retention, a retention or a legal hold."""
    try:
        default = parse_lock_configuration(data)
    except S3Error:
        try:
            mode, until_ms = parse_retention(data)
        except S3Error:
            return parse_legal_hold(data)
        if mode is not None:
            written = render_retention(ObjectLock(mode, until_ms))
            assert parse_retention(written) == (mode, until_ms)
        return mode
    assert unpack_retention(pack_retention(default)) == default
    assert parse_lock_configuration(render_lock_configuration(default)) == default
    return default


def _bucket_policy(data: bytes) -> object:
    """Parse a bucket policy and check that it can be evaluated for various requests."""
    policy = parse_bucket_policy(data, "b")
    for context in (
        {},
        {key: "10.0.0.1" if kind is ValueKind.ADDRESS else "1" for key, kind in KEYS.items()},
    ):
        for resource in ("b", "b/k"):
            policy.deciding_statement(
                PolicyRequest(frozenset({"1"}), "s3:getobject", resource, context)
            )
    return policy.is_public, policy.principals


def _acl(data: bytes) -> object:
    owner_id, bucket_owner_id = "a" * 64, "b" * 64
    acl = parse_acl_document(data, owner_id=owner_id, bucket_owner_id=bucket_owner_id)
    written = render_acl(acl, owner_id=owner_id, bucket_owner_id=bucket_owner_id)
    assert parse_acl_document(written, owner_id=owner_id, bucket_owner_id=bucket_owner_id) == acl
    return acl


def _access(data: bytes) -> object:
    """Parse ownership controls or a public access block."""
    try:
        return render_ownership(parse_ownership(data))
    except S3Error:
        return render_block(parse_block(data))


def _policy(data: bytes) -> object:
    """Parse a POST policy and check it against a form that has only a key."""

    policy = parse_policy(b64encode(data).decode())
    check_policy(policy, {"key": "k"}, bucket="b", now_ms=NOW_MS)
    return policy


def _policy_field(data: bytes) -> object:
    return parse_policy(data.decode("utf-8", "replace"))


# --- incrementally parsed bodies ------------------------------------------------------------------
def _pieces(data: bytes) -> list[list[bytes]]:
    """Return ``data`` split three ways: whole, byte by byte, and in thirds."""
    edges = sorted({0, len(data) // 3, len(data) // 3 * 2, len(data)})
    return [
        [data],
        [data[at : at + 1] for at in range(len(data))],
        [data[start:stop] for start, stop in pairwise(edges)],
    ]


def _check_split_invariance(read: Callable[[list[bytes]], object], data: bytes) -> object:
    outcomes: list[object] = []
    refusals: list[S3Error | WireError] = []
    for pieces in _pieces(data):
        try:
            outcomes.append(read(pieces))
        except (S3Error, WireError) as error:
            refusals.append(error)
            outcomes.append(error.code if isinstance(error, S3Error) else "WireError")
    assert all(outcome == outcomes[0] for outcome in outcomes), outcomes
    if refusals:
        raise refusals[0]
    return outcomes[0]


def _chunks(data: bytes) -> object:
    def read(pieces: list[bytes]) -> object:
        return decode(pieces, decoded_bytes=DECODED_BYTES, signed=False)

    return _check_split_invariance(read, data)


def _signed_chunks(data: bytes) -> object:
    def read(pieces: list[bytes]) -> object:
        return decode(pieces, decoded_bytes=DECODED_BYTES, signed=True, trailer_name=TRAILER)

    return _check_split_invariance(read, data)


def _trailers(data: bytes) -> object:
    def read(pieces: list[bytes]) -> object:
        start = b"10\r\n" + b"d" * DECODED_BYTES + b"\r\n0\r\n"
        return decode(
            [start, *pieces], decoded_bytes=DECODED_BYTES, signed=False, trailer_name=TRAILER
        )

    return _check_split_invariance(read, data)


def _transfer(data: bytes) -> object:
    def read(pieces: list[bytes]) -> object:
        decoder, body = TransferDecoder(), b""
        for piece in pieces:
            taken, _ = decoder.feed(piece)
            body += b"".join(taken)
        return body, decoder.finished

    return _check_split_invariance(read, data)


def _form(data: bytes) -> object:
    def read(pieces: list[bytes]) -> object:
        form = FormParser(BOUNDARY)
        content = b"".join(b"".join(form.feed(piece)) for piece in pieces)
        form.finish()
        return form.fields, form.file_name, content

    return _check_split_invariance(read, data)


def _boundary(data: bytes) -> object:
    return parse_boundary(printable(data.decode("utf-8", "surrogateescape")))


PARSERS: Final[dict[str, Callable[[bytes], object]]] = {
    "access": _access,
    "acl": _acl,
    "authorization": _authorization,
    "boundary": _boundary,
    "bucket_policy": _bucket_policy,
    "chunks": _chunks,
    "complete": parse_complete,
    "cors": _cors,
    "create_bucket": parse_create_bucket,
    "dates": _dates,
    "delete": parse_delete,
    "form": _form,
    "ids": _ids,
    "lifecycle": _lifecycle,
    "locks": _locks,
    "minio_journal": read_journal,
    "minio_metadata": read_file,
    "operation": _operation,
    "policy": _policy,
    "policy_field": _policy_field,
    "query": _query,
    "range": _range,
    "signed_chunks": _signed_chunks,
    "tagging": _tagging,
    "tagging_header": _tagging_header,
    "trailers": _trailers,
    "transfer": _transfer,
    "versioning": parse_versioning,
    **DECODERS,
}
