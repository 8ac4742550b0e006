"""Fetches the intact row of a corrupt inline body from another member, over the blob port."""

from functools import partial
from typing import Final

from sos.base.errors import Corruption, CorruptRow, NodeUnavailable, Unavailable
from sos.base.limits import KIB
from sos.base.packing import pack, unpack
from sos.base.reporting.telemetry import log
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import Damaged, NotHere
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.messages import Status
from sos.blob.rpc.server import PeerServer, one_piece
from sos.catalog.integrity.row_repair import is_original
from sos.catalog.schema.fields import items
from sos.catalog.schema.keys import INLINE
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.peers import MemberAddresses

_ROUTE: Final = "/object/row"
_REQUEST_BYTES_MAX: Final = 16 * KIB
_RESPONSE_S_MAX: Final = 4.0


class PeerRows:
    """The inline bodies in the catalogs of the other members."""

    def __init__(self, *, members: MemberAddresses, peers: PeerClient, self_id: NodeId) -> None:
        self._members = members
        self._peers = peers
        self._self_id = self_id

    async def find_original(self, bad: CorruptRow) -> bytes:
        """Fetch the intact value of a corrupt inline body's row. Raises: Unavailable."""
        others = [member for member in self._members.all() if member.node != self._self_id]
        others.sort(key=lambda member: self._peers.is_suspect(member.node))
        for member in others:
            try:
                async with self._peers.call(
                    member, "POST", _ROUTE, body=pack([bad.row_key]), answer_s_max=_RESPONSE_S_MAX
                ) as answer:
                    data = b"".join([bytes(piece) async for piece, _ in answer.body()])
                original = _verified_row(bad, data)
            except (Unavailable, NotHere, Damaged, Corruption, ValueError, TypeError) as error:
                log.warning("service.elsewhere.failed", peer=member.node, why=str(error))
                continue
            log.warning("service.elsewhere.answered", peer=member.node)
            return original
        raise NodeUnavailable("the catalog of this node is damaged, and no other member answered")


def _verified_row(bad: CorruptRow, response: bytes) -> bytes:
    (offered,) = items(unpack(response))
    if offered is None or not is_original(bad.row_key, corrupt=bad.value, offered=offered):
        raise Corruption("the peer has no matching row")
    return bytes(offered)


def serve_rows(server: PeerServer, catalog: CatalogClient) -> None:
    """Serve the raw rows of inline bodies.

    The rows are not verified here. Otherwise two members with the same corrupt row would wait for
    each other.
    """
    server.add_route("POST", _ROUTE, partial(_serve_row, catalog))


async def _stored_row(catalog: CatalogClient, row_key: bytes) -> bytes | None:
    """Return the raw row. An absence is confirmed after a read barrier, because apply may lag."""

    def stored(view: View) -> bytes | None:
        return view.stored(row_key)

    return catalog.peek(stored) or await catalog.read(stored)


async def _serve_row(catalog: CatalogClient, exchange: PeerExchange) -> None:
    exchange.accept()
    received = bytearray()
    async for piece, _ in exchange.body():
        received += piece
        if len(received) > _REQUEST_BYTES_MAX:
            await exchange.answer(Status.BAD_REQUEST, "the request is too long")
            return
    try:
        (row_key,) = unpack(bytes(received))
    except ValueError, TypeError:
        row_key = None
    if type(row_key) is bytes and row_key.startswith(INLINE):
        await exchange.answer_body(one_piece(pack([await _stored_row(catalog, row_key)])))
    else:
        await exchange.answer(Status.BAD_REQUEST, "the request names no inline body")
