"""The Reed-Solomon code, whose bytes are part of the stored format."""

import asyncio
import ctypes
import random
import threading
import zlib
from functools import reduce
from itertools import combinations
from operator import xor

import pytest

from sos.base.limits import MIB
from sos.blob.erasure import codec
from sos.blob.erasure.codec import CodecMissing, Coder


def _parity(data, count):
    coder = Coder(range(len(data)), range(len(data), len(data) + count))
    return [bytes(piece) for piece in coder.compute(data, len(data[0]))]


def _multiply(left, right):
    product = reduce(xor, (left << bit for bit in range(8) if right >> bit & 1), 0)
    for bit in range(14, 7, -1):
        if product >> bit & 1:
            product ^= 0x11D << (bit - 8)
    return product


def _inverse(value):
    return next(other for other in range(256) if _multiply(value, other) == 1)


def test_parity_bytes_never_change():
    parity = _parity([b"any four", b" of six ", b"are suff", b"icient"], 2)
    assert [piece.hex() for piece in parity] == ["10c6a4bd3a6153da", "1c7aa210eedb92d6"]


@pytest.mark.parametrize(("k", "m"), [(2, 1), (4, 2), (10, 4), (24, 8)])
@pytest.mark.parametrize("size", [1, 131])
def test_parity_follows_the_documented_formula(k, m, size):
    data = [random.Random(number).randbytes(size) for number in range(k)]
    for number, piece in enumerate(_parity(data, m), k):
        factors = [_inverse(number ^ column) for column in range(k)]
        columns = zip(*data, strict=True)
        assert piece == bytes(
            reduce(xor, map(_multiply, factors, one, strict=True)) for one in columns
        )


@pytest.mark.parametrize(("k", "m"), [(2, 1), (2, 3), (4, 2), (6, 3)])
def test_any_k_fragments_give_all_fragments(k, m):
    data = [random.Random(number).randbytes(1001) for number in range(k)]
    fragments = data + _parity(data, m)
    for numbers in combinations(reversed(range(k + m)), k):
        unaligned = [memoryview(b"x" + fragments[number])[1:] for number in numbers]
        assert Coder(numbers, range(k + m)).compute(unaligned, 1001) == fragments


def test_a_repeated_source_is_refused():
    with pytest.raises(ValueError, match="not distinct"):
        Coder([2, 2], [0])


def test_long_coding_leaves_the_event_loop(monkeypatch):
    monkeypatch.setattr(Coder, "compute", lambda *_: threading.current_thread())
    thread = asyncio.run(Coder(range(4), [4, 5]).run([bytes(MIB)] * 4, MIB))
    assert thread is not threading.current_thread()


def test_a_missing_library_names_the_package(monkeypatch):
    def missing(name):
        raise OSError(name)

    monkeypatch.setattr(codec, "find_spec", lambda _: None)
    monkeypatch.setattr(ctypes, "CDLL", missing)
    with pytest.raises(CodecMissing, match="install pyeclib"):
        codec.load_library.__wrapped__()


@pytest.mark.parametrize("has_library", [True, False])
@pytest.mark.parametrize("size_bytes", [0, 100, MIB // 8, MIB + 3])
def test_crc32_agrees_with_zlib(monkeypatch, size_bytes, has_library):
    def missing():
        raise CodecMissing("no library")

    monkeypatch.setattr(codec, "_has_library", codec._has_library.__wrapped__)
    if not has_library:
        monkeypatch.setattr(codec, "load_library", missing)
    data = random.Random(1).randbytes(size_bytes)
    for buffer in (data, bytearray(data), memoryview(data)[1:]):
        for previous in (0, 0xFEDCBA98):
            assert codec.fast_crc32(buffer, previous) == zlib.crc32(buffer, previous)
