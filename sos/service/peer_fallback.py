"""Reads object metadata from another member when the local catalog rows are corrupt.

The other member passes its own read barrier, which starts after the client's request did, so the
answer is linearizable. The fallback serves only the request at hand: the node that found the
corruption reports it and stops. The exception is a corrupt inline body, whose row is fetched and
written back (see ``read_repair``).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from sos.base.errors import Corruption, CorruptRow, NodeUnavailable, Unavailable
from sos.base.limits import KIB
from sos.base.packing import pack, unpack
from sos.base.telemetry import log
from sos.blob.rpc.errors import Damaged, NotHere
from sos.blob.rpc.messages import Status
from sos.blob.rpc.server import one_piece
from sos.catalog.integrity.row_repair import is_original
from sos.catalog.schema.fields import checksum_fields, checksum_from, items
from sos.catalog.schema.keys import INLINE
from sos.catalog.schema.model import AccessKeyId, Expiry, NodeId, UploadId
from sos.catalog.schema.records import decode_object, encode_object, seal
from sos.catalog.schema.results import Rejection
from sos.service.parts import PartSpan, Segment
from sos.service.requests import FoundObject, ObjectRef

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sos.blob.rpc.client import PeerClient
    from sos.blob.rpc.exchange import PeerExchange
    from sos.blob.rpc.server import PeerServer
    from sos.service.peers import MemberAddresses
    from sos.service.session import CatalogSession, SessionFactory

ROUTE: Final = "/object"
# Older releases reject additional request fields at ``ROUTE``.
_VERSION_ROUTE: Final = "/object/version"
_PARTS_ROUTE: Final = "/object/parts"
_ROW_ROUTE: Final = "/object/row"
T = TypeVar("T")
_ROW_KEY: Final = b"object"  # the key in the checksum of a record in transit
_REQUEST_BYTES_MAX: Final = 16 * KIB
_RESPONSE_S_MAX: Final = 4.0  # includes the peer's read barrier


class LocalReader(Protocol):
    """The part of ``ObjectReader`` that answers other members from the local catalog."""

    async def find_local(
        self,
        session: CatalogSession,
        target: ObjectRef,
        *,
        with_body: bool,
        part_number: int | None = None,
    ) -> FoundObject | Rejection: ...

    async def find_local_segments(
        self, session: CatalogSession, manifest: UploadId, start: int, stop: int
    ) -> list[Segment] | None: ...


class PeerFallback:
    """The client and the server of fallback reads, over the blob port."""

    def __init__(self, *, members: MemberAddresses, peers: PeerClient, self_id: NodeId) -> None:
        self._members = members
        self._peers = peers
        self._self_id = self_id

    def serve(self, server: PeerServer, reader: LocalReader, sessions: SessionFactory) -> None:
        """Answer the fallback reads of other members on ``server``."""

        async def serve_key(request: bytes) -> list[Any]:
            access_key, bucket, key, with_body = unpack(request)
            target = ObjectRef(access_key=AccessKeyId(access_key), bucket=bucket, key=key)
            session = sessions.internal()
            found = await reader.find_local(session, target, with_body=with_body)
            return _encode_found(found, session.served_index)

        async def serve_version(request: bytes) -> list[Any]:
            access_key, bucket, key, with_body, version, part_number = unpack(request)
            target = ObjectRef(
                access_key=AccessKeyId(access_key), bucket=bucket, key=key, version=version
            )
            session = sessions.internal()
            found = await reader.find_local(
                session, target, with_body=with_body, part_number=part_number
            )
            return [
                _encode_found(found, session.served_index),
                None if isinstance(found, Rejection) else _encode_span(found.span),
            ]

        async def serve_parts(request: bytes) -> list[Any]:
            manifest, start, stop = unpack(request)
            session = sessions.internal()
            found = await reader.find_local_segments(session, UploadId(manifest), start, stop)
            return [found and [_encode_segment(segment) for segment in found]]

        handlers = {ROUTE: serve_key, _VERSION_ROUTE: serve_version, _PARTS_ROUTE: serve_parts}
        for route, handler in handlers.items():
            server.add_route("POST", route, partial(_serve_request, handler))

    def serve_rows(self, server: PeerServer, stored: Callable[[bytes], bytes | None]) -> None:
        """Serve the raw rows of inline bodies. ``stored`` behaves like ``View.stored``.

        The rows are not verified here. Otherwise two members with the same corrupt row would wait
        for each other.
        """

        async def serve_row(request: bytes) -> list[Any]:
            (row_key,) = unpack(request)
            if not (type(row_key) is bytes and row_key.startswith(INLINE)):
                raise ValueError("the row is not an inline body")
            return [stored(row_key)]

        server.add_route("POST", _ROW_ROUTE, partial(_serve_request, serve_row))

    async def find_original(self, bad: CorruptRow) -> bytes:
        """Fetch the intact value of a corrupt inline body's row. Raises: Unavailable."""

        def original(fields: list[Any]) -> bytes:
            (offered,) = fields
            if offered is None or not is_original(bad.row_key, corrupt=bad.value, offered=offered):
                raise Corruption("the peer has no matching row")
            return bytes(offered)

        return await self._call_any_member(_ROW_ROUTE, [bad.row_key], original)

    async def find(
        self,
        session: CatalogSession,
        target: ObjectRef,
        *,
        with_body: bool,
        part_number: int | None,
    ) -> FoundObject | Rejection:
        """Return the answer of the first member that responds. Raises: Unavailable."""
        request = [target.access_key, target.bucket, target.key, with_body]
        if target.version is None and part_number is None:
            return await self._call_any_member(ROUTE, request, partial(self._decode_found, session))
        more = [target.version, part_number]
        return await self._call_any_member(
            _VERSION_ROUTE, [*request, *more], partial(self._decode_found_with_span, session)
        )

    async def find_segments(
        self, manifest: UploadId, start: int, stop: int
    ) -> list[Segment] | None:
        """Run ``parts.find_segments`` on the first member that responds. Raises: Unavailable."""
        return await self._call_any_member(_PARTS_ROUTE, [manifest, start, stop], _decode_segments)

    async def _call_any_member(
        self, route: str, request: list[Any], decode: Callable[[list[Any]], T]
    ) -> T:
        others = [member for member in self._members.all() if member.node != self._self_id]
        others.sort(key=lambda member: self._peers.is_suspect(member.node))
        for member in others:
            try:
                async with self._peers.call(
                    member, "POST", route, body=pack(request), answer_s_max=_RESPONSE_S_MAX
                ) as answer:
                    data = b"".join([bytes(piece) async for piece, _ in answer.body()])
                found = decode(items(unpack(data)))
            except (Unavailable, NotHere, Damaged, Corruption, ValueError, TypeError) as error:
                log.warning("service.elsewhere.failed", peer=member.node, why=str(error))
                continue
            log.warning("service.elsewhere.answered", peer=member.node)
            return found
        raise NodeUnavailable("the catalog of this node is damaged, and no other member answered")

    def _decode_found_with_span(
        self, session: CatalogSession, fields: list[Any]
    ) -> FoundObject | Rejection:
        """Raises: as ``_decode_found``."""
        key_fields, span = fields
        found = self._decode_found(session, key_fields)
        if span is None or isinstance(found, Rejection):
            return found
        return found._replace(span=_decode_span(span))

    def _decode_found(self, session: CatalogSession, fields: list[Any]) -> FoundObject | Rejection:
        """Raises: ValueError, TypeError, Corruption."""
        index, rejection, record, body, crc64, holders, *bucket_fields = fields
        session.served_index = index
        if rejection is not None:
            return Rejection(rejection)
        found = FoundObject(
            record=decode_object(_ROW_KEY, record),
            data=body,
            crc64=crc64,
            holders=self._members.of(frozenset(map(NodeId, holders))),
        )
        if not bucket_fields:
            return found
        ((is_versioned, has_lock, expiry),) = bucket_fields
        return found._replace(
            is_versioned=is_versioned,
            has_lock=has_lock,
            expiry=None if expiry is None else Expiry(*expiry),
        )


def _encode_span(span: PartSpan | None) -> list[Any] | None:
    return None if span is None else [span.start, span.stop, checksum_fields(span.checksum)]


def _decode_span(fields: list[Any]) -> PartSpan:
    """Raises: ValueError, TypeError."""
    start, stop, checksum = fields
    return PartSpan(start, stop, None if checksum is None else checksum_from(checksum))


def _encode_segment(segment: Segment) -> tuple[object, ...]:
    """Older releases cannot decode the last two fields, which only an encrypted part needs."""
    return segment if segment.salt else segment[:-2]


def _decode_segments(fields: list[Any]) -> list[Segment] | None:
    """Raises: ValueError, TypeError."""
    (found,) = fields
    if found is None:
        return None
    segments = [Segment(*each) for each in found]
    return [each._replace(holders=tuple(map(NodeId, each.holders))) for each in segments]


def _encode_found(found: FoundObject | Rejection, served_index: int) -> list[Any]:
    if isinstance(found, Rejection):
        return [served_index, found.value, None, None, b"", []]
    record = seal(_ROW_KEY, encode_object(found.record))
    holders = [holder.node for holder in found.holders]
    fields = [served_index, None, record, found.data, found.crc64, holders]
    bucket_fields = (found.is_versioned, found.has_lock, found.expiry)
    # Older releases cannot decode the bucket fields, so they are sent only if one is set.
    return [*fields, bucket_fields] if any(bucket_fields) else fields


async def _serve_request(
    find: Callable[[bytes], Awaitable[list[Any]]], exchange: PeerExchange
) -> None:
    exchange.accept()
    received = bytearray()
    async for piece, _ in exchange.body():
        received += piece
        if len(received) > _REQUEST_BYTES_MAX:
            await exchange.answer(Status.BAD_REQUEST, "the request is too long")
            return
    try:
        fields = await find(bytes(received))
    except (ValueError, TypeError):
        await exchange.answer(Status.BAD_REQUEST, "malformed object request")
        return
    await exchange.answer_body(one_piece(pack(fields)))
