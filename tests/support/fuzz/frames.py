"""Fuzz targets for the decoders of cluster messages (see ``tests.support.fuzz.parsers``).

The sender has authenticated with the cluster key, but it may have faulty memory or run a different
release.
"""

from collections.abc import Callable
from typing import Any, Final

from sos.base.packing import PackingError
from sos.blob.rpc import messages as blob_wire
from sos.catalog.schema.codec import (
    decode_command,
    decode_entry,
    decode_formation,
    decode_member_list,
    decode_result,
    encode_command,
)
from sos.cluster.bootstrap import formation_messages
from sos.cluster.peers import messages
from sos.cluster.peers.messages import InvalidMessage
from sos.link import protocol
from sos.peer.frames import FrameError
from sos.peer.plain import blob as plain_blob
from sos.raft import messages as raft_messages
from sos.raft.messages import MessageRefused
from sos.s3.http.parser import WireError


def _raft(data: bytes) -> object:
    """Decode a Raft message and check that it survives a round trip."""
    message = raft_messages.decode(data)
    assert raft_messages.decode(raft_messages.encode(message)) == message
    return message


def _blob(data: bytes) -> object:
    """Decode a blob RPC frame. The first byte selects the decoder."""
    decoders = (
        plain_blob.decode_hello,
        blob_wire.decode_request,
        blob_wire.decode_answer,
        blob_wire.decode_end,
    )
    return decoders[data[0] % len(decoders)](data[1:]) if data else None


def _catalog(data: bytes) -> object:
    """Decode a catalog value. The first byte selects the decoder.

    A command must survive a round trip, although it may be encoded in another version's format.
    """
    kind, data = data[:1], data[1:]
    if kind == b"c":
        command = decode_command(data)
        assert decode_command(encode_command(command)) == command
        return command
    decoders = (decode_entry, decode_result, decode_member_list, decode_formation)
    return decoders[kind[0] % len(decoders)](data) if kind else None


def _with_declared_errors(decode: Callable[[bytes], object], *declared: type[Exception]) -> Any:
    """Wrap ``decode`` so that its declared errors become WireError, an expected rejection."""

    def read(data: bytes) -> object:
        try:
            return decode(data)
        except declared as error:
            raise WireError(str(error)) from error

    return read


DECODERS: Final[dict[str, Callable[[bytes], object]]] = {
    "frame_blob": _with_declared_errors(_blob, FrameError),
    "frame_catalog": _with_declared_errors(_catalog, PackingError),
    "frame_core": _with_declared_errors(messages.decode, InvalidMessage),
    "frame_formation": _with_declared_errors(formation_messages.decode, MessageRefused),
    "frame_link": _with_declared_errors(protocol.decode_body, protocol.ProtocolError),
    "frame_raft": _with_declared_errors(_raft, MessageRefused),
}
