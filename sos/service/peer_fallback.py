"""A key's record and small body, or where its parts lie, from another member, when this node's own rows are damaged.

The other member answers after a barrier of its own, which began after the request did: its answer is as current
as this node's would have been. It speaks for one request; the node that found the damage reports it, and stops.
Only for a rotten small body it need not: that row is fetched as it lies there, and put back (docs/decisions/0109).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from sos.base.errors import BadRow, Corruption, NodeUnavailable, Unavailable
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
from sos.service.catalog_client import SERVED_INDEX
from sos.service.parts import PartSpan, Segment
from sos.service.requests import Found, Target

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sos.blob.rpc.client import PeerClient
    from sos.blob.rpc.exchange import PeerExchange
    from sos.blob.rpc.server import PeerServer
    from sos.service.peers import MemberAddresses

ROUTE: Final = "/object"
_VERSION_ROUTE: Final = "/object/version"  # an older release takes no longer question at ROUTE
_PARTS_ROUTE: Final = "/object/parts"
_ROW_ROUTE: Final = "/object/row"
T = TypeVar("T")
_ROW_KEY: Final = b"object"  # what the record is sealed under on its way
_QUESTION_BYTES_MAX: Final = 16 * KIB
_ANSWER_S_MAX: Final = 4.0  # it contains a barrier


class Finder(Protocol):
    """What answers other members: ``ObjectService``, of its own rows only."""

    async def find_here(
        self, target: Target, *, with_body: bool, part_number: int | None = None
    ) -> Found | Rejection: ...

    async def segments_here(
        self, manifest: UploadId, start: int, stop: int
    ) -> list[Segment] | None: ...


class Elsewhere:
    """Asks the other members, and answers them."""

    def __init__(self, *, members: MemberAddresses, peers: PeerClient, self_id: NodeId) -> None:
        self._members = members
        self._peers = peers
        self._self_id = self_id

    def serve(self, server: PeerServer, finder: Finder) -> None:
        """Take questions of other gateways on the blob port."""

        async def about_key(question: bytes) -> list[Any]:
            access_key, bucket, key, with_body = unpack(question)
            target = Target(access_key=AccessKeyId(access_key), bucket=bucket, key=key)
            return _found_fields(await finder.find_here(target, with_body=with_body))

        async def about_version(question: bytes) -> list[Any]:
            access_key, bucket, key, with_body, version, part_number = unpack(question)
            target = Target(
                access_key=AccessKeyId(access_key), bucket=bucket, key=key, version=version
            )
            found = await finder.find_here(target, with_body=with_body, part_number=part_number)
            return [
                _found_fields(found),
                None if isinstance(found, Rejection) else _span_fields(found.span),
            ]

        async def about_parts(question: bytes) -> list[Any]:
            manifest, start, stop = unpack(question)
            return [await finder.segments_here(UploadId(manifest), start, stop)]

        answers = {ROUTE: about_key, _VERSION_ROUTE: about_version, _PARTS_ROUTE: about_parts}
        for route, answer in answers.items():
            server.add_route("POST", route, partial(_answer, answer))

    def serve_rows(self, server: PeerServer, stored: Callable[[bytes], bytes | None]) -> None:
        """``stored``: as ``View.stored``. Unchecked, or two members with the same rotten row would wait for each other."""

        async def about_row(question: bytes) -> list[Any]:
            (row_key,) = unpack(question)
            if not (type(row_key) is bytes and row_key.startswith(INLINE)):
                raise ValueError("no small body")
            return [stored(row_key)]

        server.add_route("POST", _ROW_ROUTE, partial(_answer, about_row))

    async def find_original(self, bad: BadRow) -> bytes:
        """The value that a small body's row had before it rotted. Raises: Unavailable."""

        def original(fields: list[Any]) -> bytes:
            (offered,) = fields
            if offered is None or not is_original(bad.row_key, rotten=bad.value, offered=offered):
                raise Corruption("it has no row that fits")
            return bytes(offered)

        return await self._ask(_ROW_ROUTE, [bad.row_key], original)

    async def find(
        self, target: Target, *, with_body: bool, part_number: int | None
    ) -> Found | Rejection:
        """What the first member says that can. Raises: Unavailable."""
        question = [target.access_key, target.bucket, target.key, with_body]
        if target.version is None and part_number is None:
            return await self._ask(ROUTE, question, self._found)
        more = [target.version, part_number]
        return await self._ask(_VERSION_ROUTE, [*question, *more], self._found_with_span)

    async def find_segments(
        self, manifest: UploadId, start: int, stop: int
    ) -> list[Segment] | None:
        """The same about the parts of an object (``parts.find_segments``). Raises: Unavailable."""
        return await self._ask(_PARTS_ROUTE, [manifest, start, stop], _segments)

    async def _ask(self, route: str, question: list[Any], decode: Callable[[list[Any]], T]) -> T:
        others = [member for member in self._members.all() if member.node != self._self_id]
        others.sort(key=lambda member: self._peers.is_suspect(member.node))
        for member in others:
            try:
                async with self._peers.call(
                    member, "POST", route, body=pack(question), answer_s_max=_ANSWER_S_MAX
                ) as answer:
                    data = b"".join([bytes(piece) async for piece, _ in answer.body()])
                found = decode(items(unpack(data)))
            except (Unavailable, NotHere, Damaged, Corruption, ValueError, TypeError) as error:
                log.warning("service.elsewhere.failed", peer=member.node, why=str(error))
                continue
            log.warning("service.elsewhere.answered", peer=member.node)
            return found
        raise NodeUnavailable("the catalog of this node is damaged, and no other member answered")

    def _found_with_span(self, fields: list[Any]) -> Found | Rejection:
        """Raises: as ``_found``."""
        about_key, span = fields
        found = self._found(about_key)
        if span is None or isinstance(found, Rejection):
            return found
        return found._replace(span=_span(span))

    def _found(self, fields: list[Any]) -> Found | Rejection:
        """Raises: ValueError, TypeError, Corruption."""
        index, rejection, record, body, crc64, holders, *about_bucket = fields
        SERVED_INDEX.set(index)
        if rejection is not None:
            return Rejection(rejection)
        found = Found(
            record=decode_object(_ROW_KEY, record),
            data=body,
            crc64=crc64,
            holders=self._members.of(frozenset(map(NodeId, holders))),
        )
        if not about_bucket:
            return found
        ((is_versioned, has_lock, expiry),) = about_bucket
        return found._replace(
            is_versioned=is_versioned,
            has_lock=has_lock,
            expiry=None if expiry is None else Expiry(*expiry),
        )


def _span_fields(span: PartSpan | None) -> list[Any] | None:
    return None if span is None else [span.start, span.stop, checksum_fields(span.checksum)]


def _span(fields: list[Any]) -> PartSpan:
    """Raises: ValueError, TypeError."""
    start, stop, checksum = fields
    return PartSpan(start, stop, None if checksum is None else checksum_from(checksum))


def _segments(fields: list[Any]) -> list[Segment] | None:
    """Raises: ValueError, TypeError."""
    (found,) = fields
    if found is None:
        return None
    segments = [Segment(*each) for each in found]
    return [each._replace(holders=tuple(map(NodeId, each.holders))) for each in segments]


def _found_fields(found: Found | Rejection) -> list[Any]:
    if isinstance(found, Rejection):
        return [SERVED_INDEX.get(), found.value, None, None, b"", []]
    record = seal(_ROW_KEY, encode_object(found.record))
    holders = [holder.node for holder in found.holders]
    fields = [SERVED_INDEX.get(), None, record, found.data, found.crc64, holders]
    about_bucket = (found.is_versioned, found.has_lock, found.expiry)
    # An older release reads the answer as long as it has nothing to say about the bucket.
    return [*fields, about_bucket] if any(about_bucket) else fields


async def _answer(find: Callable[[bytes], Awaitable[list[Any]]], exchange: PeerExchange) -> None:
    exchange.accept()
    received = bytearray()
    async for piece, _ in exchange.body():
        received += piece
        if len(received) > _QUESTION_BYTES_MAX:
            await exchange.answer(Status.BAD_REQUEST, "too long a question")
            return
    try:
        fields = await find(bytes(received))
    except (ValueError, TypeError):
        await exchange.answer(Status.BAD_REQUEST, "not a question about an object")
        return
    await exchange.answer_body(one_piece(pack(fields)))
