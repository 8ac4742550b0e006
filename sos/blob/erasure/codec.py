"""A systematic Reed-Solomon code over GF(2^8), computed by ISA-L.

Fragments 0 to K-1 are data. Byte n of parity fragment i is the sum of ``data[j][n] / (i xor j)``
over all j, with the polynomial 0x11d. This Cauchy matrix is part of the stored format.

ISA-L comes from pyeclib's wheel and is called through ctypes, because pyeclib's own interface
holds the GIL, copies its input and adds a header. The code detects no damage, so callers must pass
verified bytes.
"""

import asyncio
import ctypes
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from ctypes import c_int, c_void_p
from functools import cache, lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from sos.base.checksum import crc32
from sos.base.errors import NodeUnavailable
from sos.base.limits import KIB, MIB
from sos.blob.store.buffers import Buffer, aligned_buffer
from sos.host.filesystem import lookup
from sos.host.platform import can_supervise, needs_linux

_TABLE_BYTES: Final = 32  # ISA-L expands each coefficient to a table of this size.
# Up to this many multiplications, the handoff to a thread costs more than the coding.
_ON_LOOP_BYTES_MAX: Final = 4 * MIB
_CRC_BYTES_MIN: Final = 128 * KIB  # Below this, the call through ctypes costs most of the gain.
_PyBuffer: Final = c_void_p * 16  # Space for a ``Py_buffer``, whose first field is the address.
_Matrix = Callable[[int, int], bytes]  # Returns a fragment's row, given its number and K.


class CodecMissing(NodeUnavailable):
    """ISA-L cannot be loaded on this node."""


class Coder:
    """Computes the fragments numbered ``targets`` from the K fragments numbered ``sources``.

    Encoding is the case in which the sources are the data fragments. ``matrix`` replaces the Cauchy
    matrix, for fragments that another program wrote. Raises: CodecMissing.
    """

    def __init__(
        self, sources: Sequence[int], targets: Sequence[int], matrix: _Matrix | None = None
    ) -> None:
        self._source_count = len(sources)
        self._target_count = len(targets)
        self._tables = _tables(tuple(sources), tuple(targets), matrix or _row)

    async def run(self, pieces: Sequence[Buffer], count: int) -> list[memoryview]:
        """Like ``compute``, but in a thread unless the work is brief."""
        if count * self._source_count * self._target_count <= _ON_LOOP_BYTES_MAX:
            return self.compute(pieces, count)
        return await asyncio.get_running_loop().run_in_executor(None, self.compute, pieces, count)

    def compute(self, pieces: Sequence[Buffer], count: int) -> list[memoryview]:
        """Return ``count`` bytes of each target, from the sources' ``pieces`` at the same offset.

        A shorter piece is padded with zeros. The GIL is released meanwhile.
        """
        assert len(pieces) == self._source_count
        padded = [
            piece if len(piece) >= count else bytes(piece).ljust(count, b"\0") for piece in pieces
        ]
        results = [aligned_buffer(count) for _ in range(self._target_count)]
        with _addresses(padded) as sources, _addresses(results) as targets:
            load_library().ec_encode_data(
                count, len(sources), len(targets), self._tables, sources, targets
            )
        return results


def fast_crc32(data: Buffer, previous: int = 0, /) -> int:
    """Like ``crc32``, which is several times slower than ISA-L on some processors."""
    if len(data) < _CRC_BYTES_MIN or not _has_library():
        return crc32(data, previous)
    with _addresses([data]) as addresses:
        return int(load_library().crc32_gzip_refl(previous, addresses[0], len(data)))


@cache
def _has_library() -> bool:
    try:
        load_library()
    except CodecMissing:
        return False
    return True


@cache
def load_library() -> ctypes.CDLL:
    """Load ISA-L. Raises: CodecMissing."""
    if not can_supervise():
        raise CodecMissing(needs_linux("erasure coding"))
    package = find_spec("pyeclib")
    package_directories = [] if package is None else package.submodule_search_locations or []
    bundled = (
        path
        for directory in package_directories
        for path in lookup.glob(Path(f"{directory}.libs"), "libisal*.so*")
    )
    try:
        # A pyeclib that was built from source uses the system's library.
        library = ctypes.CDLL(str(next(bundled, "libisal.so.2")))
    except OSError as error:
        raise CodecMissing(
            "erasure coding needs the ISA-L library: install pyeclib's Linux wheel on this node"
        ) from error
    library.gf_inv.restype = library.gf_mul.restype = ctypes.c_ubyte
    library.ec_encode_data.argtypes = (c_int, c_int, c_int, c_void_p, c_void_p, c_void_p)
    library.crc32_gzip_refl.argtypes = (ctypes.c_uint32, c_void_p, ctypes.c_uint64)
    library.crc32_gzip_refl.restype = ctypes.c_uint32
    return library


@lru_cache(maxsize=256)
def _tables(sources: tuple[int, ...], targets: tuple[int, ...], row_of: _Matrix) -> bytes:
    """Return ISA-L's tables for the targets' rows times the inverse of the sources' rows."""
    library = load_library()
    width = len(sources)
    matrix = ctypes.create_string_buffer(b"".join(row_of(number, width) for number in sources))
    inverse = (ctypes.c_ubyte * (width * width))()
    if library.gf_invert_matrix(matrix, inverse, width):
        raise ValueError(f"the fragments {sources} are not distinct")
    product = bytearray(len(targets) * width)
    for at, number in enumerate(targets):
        for row, factor in enumerate(row_of(number, width)):
            for column in range(width):
                term = library.gf_mul(factor, inverse[row * width + column])
                product[at * width + column] ^= term
    tables = ctypes.create_string_buffer(_TABLE_BYTES * len(product))
    library.ec_init_tables(width, len(targets), bytes(product), tables)
    return tables.raw


def _row(number: int, width: int) -> bytes:
    """Return the coefficients that give fragment ``number`` from ``width`` data fragments."""
    if number < width:
        return bytes(column == number for column in range(width))
    return bytes(load_library().gf_inv(number ^ column) for column in range(width))


@contextmanager
def _addresses(buffers: Sequence[Buffer]) -> Iterator[ctypes.Array[c_void_p]]:
    """Yield a C array of pointers. Unlike ``from_buffer``, this accepts read-only buffers."""
    addresses = (c_void_p * len(buffers))()
    with ExitStack() as exported:
        for position, buffer in enumerate(buffers):
            view = _PyBuffer()
            ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(buffer), view, 0)
            exported.callback(ctypes.pythonapi.PyBuffer_Release, view)
            addresses[position] = view[0]
        yield addresses
