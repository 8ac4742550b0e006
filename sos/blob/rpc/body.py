"""Reads the body of a request or response on the blob port. Client and server both use it."""

from collections.abc import AsyncGenerator
from typing import Final

from sos.base.checksum import combine_crc64nvme
from sos.base.limits import PEER_CONNECT_S_MAX
from sos.blob.rpc.connection import BlobConnection, data_of, deadline
from sos.blob.rpc.errors import Damaged
from sos.blob.rpc.messages import Frame, decode_end
from sos.peer.frames import FrameError

_WHY_BYTES_MAX: Final = 40  # An ABORT frame carries only the name of an error.


class IncomingBody:
    """Reads the frames of one body, up to its authenticated END frame."""

    def __init__(self, connection: BlobConnection, *, expected: bool, voidable: bool) -> None:
        """``expected`` says whether the head announced a body.

        ``voidable`` is true for a response, whose sender may abort it on finding its replica
        corrupt.
        """
        self._connection = connection
        self._voidable = voidable
        self.is_complete = not expected

    async def pieces(self) -> AsyncGenerator[tuple[memoryview, int]]:
        """Yield each verified piece with its CRC64NVME, up to the END frame.

        Raises: FrameError, PeerUnreachable (silent or disconnected), Damaged (the sender aborted).
        """
        size_bytes = 0
        crc64 = 0
        while not self.is_complete:
            kind, payload = await self._connection.read_while_moving()
            match kind:
                case Frame.DATA:
                    data, crc = data_of(payload)
                    crc64 = combine_crc64nvme(crc64, crc, len(data)) if size_bytes else crc
                    size_bytes += len(data)
                    yield data, crc
                    del data, payload  # Release the buffer; the next piece may take long to arrive.
                case Frame.END:
                    end = decode_end(self._connection.control_content(kind, payload))
                    if end != (size_bytes, crc64):
                        raise FrameError("body length or checksum mismatch")
                    self.is_complete = True
                case Frame.ABORT if self._voidable:
                    self.is_complete = True
                    why = bytes(payload[:_WHY_BYTES_MAX]).decode("ascii", "replace")
                    raise Damaged(f"the peer aborted its response: {why}")
                case _:
                    raise FrameError(f"unexpected frame {kind.name}")

    async def discard(self, bytes_max: int) -> None:
        """Skip the rest of the body without verifying it, up to ``bytes_max`` bytes.

        A longer body is no error, and leaves ``is_complete`` false.
        Raises: FrameError, PeerUnreachable.
        """
        while not self.is_complete and bytes_max > 0:
            async with deadline(self._connection.slowdown, PEER_CONNECT_S_MAX):
                kind, payload = await self._connection.read_frame()
            bytes_max -= len(payload)
            if kind is Frame.END:
                self._connection.control_content(kind, payload)
            self.is_complete = kind is not Frame.DATA
