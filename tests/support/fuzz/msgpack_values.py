"""Derives odd and invalid msgpack from valid encodings, with knowledge of the format."""

import struct

import msgpack

_TIMESTAMPS = (
    b"\xd6\xff\0\0\0\1",
    b"\xd7\xff" + b"\xff" * 8,
    b"\xc7\x0c\xff\0\0\0\0" + b"\x7f" * 8,
)
_EXTENSIONS = (b"\xd4\x01\0", b"\xd4\xff\0", b"\xd4\x80\0", b"\xc7\0\x05", b"\xd8\x02" + bytes(16))
_BAD_TEXTS = (b"\xa1\xff", b"\xa2\xc0\x80", b"\xa3\xed\xa0\x80", b"\xa4\xf4\x90\x80\x80")
_FLOATS = (b"\xca\x3f\x80\0\0", b"\xcb\x3f\xf0" + bytes(6), b"\xca\x7f\x80\0\1", b"\xca\x80\0\0\0")
_MAPS = (b"\x80", b"\x81\x90\1", b"\x81\x80\1", b"\x81\xc0\1", b"\x82\1\1\1\2", b"\x82\0\x0c\1\1")
_DEEP = tuple(b"\x91" * depth + b"\x90" for depth in (510, 1020, 1021, 1022, 1023, 1024, 5000))
_TOO_LONG = tuple(bytes([head]) + b"\xff" * 4 for head in b"\xc6\xc9\xdb\xdd\xdf")
_PLAIN = (None, True, False, 0, 1, -1, 21, 22, 2**63 - 1, 2**63, 2**64 - 1, -(2**63), "", b"", [])
ODD_ITEMS = (
    *(*_TIMESTAMPS, *_EXTENSIONS, *_BAD_TEXTS, *_FLOATS, *_MAPS, *_DEEP, *_TOO_LONG, b"\xc1", b""),
    *map(msgpack.packb, (*_PLAIN, "x" * 16, bytes(15), bytes(16), bytes(17), b"\x0c\1\5")),
)


def mutated(data, rng):
    """Return ``data`` with changed items, unusual encodings, or damaged bytes."""
    for _ in range(rng.choice((1, 1, 1, 2, 3))):
        at = rng.randint(0, len(data))
        match rng.randrange(10):
            case 0:
                data = data[:at] + rng.randbytes(1) + data[at + 1 :]
            case 1:
                data = rng.choice((data[:at], data + rng.choice(ODD_ITEMS)))
            case _:
                data = _repacked(data, rng, rng.choice((0.0, 0.03, 0.1)))
    return data


def _repacked(data, rng, change_rate, depth=0):
    try:
        value = msgpack.unpackb(data, strict_map_key=False)
    except ValueError, TypeError:
        return data
    return _packed(value, rng, change_rate, depth)


def _packed(value, rng, change_rate, depth):
    def child(item):
        return _packed(item, rng, change_rate, depth + 1)

    if depth > 12 or rng.random() < change_rate:
        return rng.choice(ODD_ITEMS)
    is_wide = rng.random() < 0.2  # The value gets a longer encoding than it needs.
    if type(value) is list:
        items = [child(item) for item in value]
        if rng.random() < 3 * change_rate:
            items = rng.choice(
                (items[: rng.randint(0, len(items))], [*items, rng.choice(ODD_ITEMS)])
            )
        is_short = len(items) < 16 and not is_wide
        head = bytes([0x90 + len(items)]) if is_short else struct.pack(">BI", 0xDD, len(items))
        return head + b"".join(items)
    if type(value) is dict:
        pairs = [child(key) + child(item) for key, item in value.items()]
        return struct.pack(">BH", 0xDE, len(pairs)) + b"".join(pairs)
    if type(value) is bytes:
        value = _repacked(value, rng, change_rate, depth + 1)  # It may be an enclosed command.
        return struct.pack(">BI", 0xC6, len(value)) + value if is_wide else msgpack.packb(value)
    if type(value) is str and is_wide:
        return struct.pack(">BI", 0xDB, len(value.encode())) + value.encode()
    if type(value) is int and is_wide and value < 2**63:
        return struct.pack(">Bq", 0xCF if value >= 0 and rng.random() < 0.5 else 0xD3, value)
    return msgpack.packb(value)
