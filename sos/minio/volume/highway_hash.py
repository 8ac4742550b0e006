"""HighwayHash-256 (arXiv:1612.06257), which precedes each block of a shard.

A vector of four 64-bit lanes is one integer, with a spare byte after each lane for the carry. Each
lane has two 32-bit halves, of which the low half comes first.
"""

from struct import Struct
from typing import Final

HASH_BYTES: Final = 32
_PACKET: Final = Struct("<4Q")
_LANES: Final = Struct("<" + "Qx" * 4)
_HALVES: Final = Struct("<" + "IIx" * 4)


def _vector(*lanes: int) -> int:
    return int.from_bytes(_LANES.pack(*lanes), "little")


_MASK: Final = _vector(*[2**64 - 1] * 4)
_MUL0: Final = _vector(
    0xDBE6D5D5FE4CCE2F, 0xA4093822299F31D0, 0x13198A2E03707344, 0x243F6A8885A308D3
)
_MUL1: Final = _vector(
    0x3BD39E10CB0EF593, 0xC0ACF169B5F18A8C, 0xBE5466CF34E90C6C, 0x452821E638D01377
)
# The source of each byte in the "zipper merge" of two lanes. Bytes 8 and 17 are the spare bytes.
_PAIR_ORDER: Final = (3, 13, 2, 5, 15, 1, 16, 0, 8, 12, 4, 11, 14, 10, 6, 9, 7, 17)
_ORDER: Final = bytes(start + source for start in (0, 18) for source in _PAIR_ORDER)


def highway_hash(key: bytes, data: bytes) -> bytes:
    state = _State(_vector(*_PACKET.unpack(key)))
    whole_bytes = len(data) - len(data) % _PACKET.size
    for lanes in _PACKET.iter_unpack(data[:whole_bytes]):
        state.update(_vector(*lanes))
    if rest := data[whole_bytes:]:
        state.update_rest(rest)
    return state.finish()


class _State:
    def __init__(self, key: int) -> None:
        self.mul0 = _MUL0
        self.mul1 = _MUL1
        self.v0 = _MUL0 ^ key
        self.v1 = _MUL1 ^ _permute_halves(key, (1, 0, 3, 2, 5, 4, 7, 6))

    def update(self, packet: int) -> None:
        v1 = self.v1 + self.mul0 + packet & _MASK
        v0 = self.v0 + self.mul1 & _MASK
        old = _split_halves(self.v0)
        new0 = _split_halves(v0)
        new1 = _split_halves(v1)
        self.mul0 ^= _multiply(new1, old)
        self.mul1 ^= _multiply(new0, new1)
        self.v0 = v0 + _zipper_merge(v1) & _MASK
        self.v1 = v1 + _zipper_merge(self.v0) & _MASK

    def update_rest(self, rest: bytes) -> None:
        size = len(rest)
        self.v0 = self.v0 + _join_halves([size] * 8) & _MASK
        self.v1 = _join_halves(
            [(half << size | half >> 32 - size) % 2**32 for half in _split_halves(self.v1)]
        )
        words = rest[: size & ~3]
        odd = rest[size & ~3 :]
        packet = bytearray(words.ljust(_PACKET.size, b"\0"))
        if size >= 16:
            packet[28:] = rest[-4:]
        elif odd:
            packet[16:19] = odd[0], odd[len(odd) // 2], odd[-1]
        self.update(_vector(*_PACKET.unpack(packet)))

    def finish(self) -> bytes:
        for _ in range(10):
            self.update(_permute_halves(self.v0, (5, 4, 7, 6, 1, 0, 3, 2)))
        lows = _LANES.unpack((self.v0 + self.mul0).to_bytes(_LANES.size, "little"))
        highs = _LANES.unpack((self.v1 + self.mul1).to_bytes(_LANES.size, "little"))
        digest = b""
        for lane in (0, 2):
            low = lows[lane + 1] << 64 | lows[lane]
            high = (highs[lane + 1] << 64 | highs[lane]) % 2**126
            digest += (low ^ high << 1 ^ high << 2).to_bytes(16, "little")
        return digest


def _split_halves(vector: int) -> tuple[int, ...]:
    return _HALVES.unpack(vector.to_bytes(_HALVES.size, "little"))


def _join_halves(halves: list[int]) -> int:
    return int.from_bytes(_HALVES.pack(*halves), "little")


def _permute_halves(vector: int, order: tuple[int, ...]) -> int:
    halves = _split_halves(vector)
    return _join_halves([halves[source] for source in order])


def _multiply(low: tuple[int, ...], high: tuple[int, ...]) -> int:
    """Multiply the low half of each lane by the high half of the other vector's lane."""
    return _vector(low[0] * high[1], low[2] * high[3], low[4] * high[5], low[6] * high[7])


def _zipper_merge(vector: int) -> int:
    table = vector.to_bytes(_LANES.size, "little").ljust(256)
    return int.from_bytes(_ORDER.translate(table), "little")
