"""How many blocks of a copy are asked for at once (docs/decisions/0096). Pure.

What is asked for comes as fast as sockets take it, whatever the pace of the member that copies: clients feel such a
burst, and after a kill it is sent again. But each request costs a round trip.
"""

from __future__ import annotations

from typing import Final

_BLOCKS_MAX: Final = 32


def next_stride(blocks: int, *, holder_s: float, own_s: float) -> int:
    """After a request for ``blocks``: more while the holder or the network is the limit, down to one while this member is.

    ``holder_s``: how long they were waited for. ``own_s``: how long it took to write them, and to wait for their turns.
    """
    return min(2 * blocks, _BLOCKS_MAX) if holder_s > own_s else max(blocks // 2, 1)
