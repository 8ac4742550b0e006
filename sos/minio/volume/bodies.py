"""Reads a body from its shards, and verifies it.

Each block of a part is cut into data pieces and extended with Reed-Solomon parity. A shard holds
one piece of each block, after the piece's HighwayHash. That hash is slow in Python, so the ETag
verifies the body, and a spare shard detects a damaged block. The hashes are computed only to find
the damaged piece, and for a body whose ETag is not its MD5. Decryption verifies an encrypted body.
"""

import hashlib
import re
from collections.abc import Generator, Iterator
from functools import lru_cache
from itertools import chain, islice
from typing import Final

from msgspec import Struct

from sos.base.crypto.minio_objects import decrypt_blocks, derived_key
from sos.blob.erasure.codec import CodecMissing, Coder, load_library
from sos.minio.volume.files import file_error, open_file
from sos.minio.volume.highway_hash import HASH_BYTES, highway_hash
from sos.minio.volume.metadata import METADATA_FILE
from sos.minio.volume.model import (
    Fault,
    Layout,
    ObjectKey,
    Part,
    Shard,
    Unreadable,
    Version,
    VolumeError,
)

_HASH_KEY: Final = bytes.fromhex("4be734fa8e238acd263e83e6bb968552040f935da39f441497e09d1322de36a0")
# With --no-compat, the ETag of a part or of a single upload is a UUID of version 4.
_RANDOM_ETAG: Final = re.compile(r".{12}4...[89ab]")


class _Piece(Struct, frozen=True):
    shard: Shard
    stored_hash: bytes
    data: bytes


def read_body(version: Version) -> Generator[bytes]:
    """Yield the blocks of a body. Raises: VolumeError.

    The last block is withheld until the whole body is verified, so that the caller never receives
    all bytes of a damaged body.
    """
    if version.unreadable:
        raise version.unreadable
    try:
        if sum(part.size_bytes for part in version.parts) != version.size_bytes:
            raise Fault("the parts do not add up to its size")
        if version.size_bytes == 0:
            return
        assert version.layout is not None
        if version.object_key is not None:
            yield from _decrypted_blocks(version.layout, version.object_key)
            return
        body = _Body(version.layout, version.parts, checks_hashes=False)
        blocks = body.blocks()
        withheld = next(blocks)
        for block in blocks:
            yield withheld
            withheld = block
        if _etag(version, body.digests) != version.etag:
            is_md5 = version.etag and not (version.is_multipart or _RANDOM_ETAG.match(version.etag))
            # If the ETag is no MD5, the mismatch proves nothing. A second pass then checks every
            # piece against its HighwayHash, and must produce the same bytes as this pass.
            if is_md5 or body.digests != _verified_digests(version.layout, version.parts):
                raise Fault("the body does not match its ETag")
        yield withheld
    except Fault as fault:
        raise Unreadable(fault, version.bucket, version.key, version.version_id) from fault
    except CodecMissing as error:
        raise VolumeError(str(error)) from error


def _decrypted_blocks(layout: Layout, key: ObjectKey) -> Iterator[bytes]:
    """Raises: Fault."""
    body = _Body(layout, key.stored_parts, checks_hashes=False)
    for part in key.stored_parts:
        secret = key.secret
        try:
            if key.has_part_keys:
                secret = derived_key(secret, part.number.to_bytes(4, "little"))
            yield from decrypt_blocks(secret, body.part_blocks(part), part.size_bytes)
        except (ValueError, OverflowError) as error:
            raise Fault(str(error)) from error


def _etag(version: Version, digests: bytes) -> str:
    if not version.is_multipart:
        return digests.hex()
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(version.parts)}"


@lru_cache(maxsize=1024)
def _verified_digests(layout: Layout, parts: tuple[Part, ...]) -> bytes:
    """Read a body with every hash checked, and return the MD5s of its parts. Raises: Fault.

    An upload can time out while it waits for this pass. The cache lets its retry succeed.
    """
    body = _Body(layout, parts, checks_hashes=True)
    for _ in body.blocks():
        pass
    return body.digests


class _Body:
    """One pass over a body."""

    def __init__(self, layout: Layout, parts: tuple[Part, ...], *, checks_hashes: bool) -> None:
        self.digests = b""  # The MD5 of each part that has been read.
        self._layout = layout
        self._parts = parts
        self._checks_hashes = checks_hashes
        self._shards = list(layout.shards)  # In the order of preference.
        self._failure: VolumeError | None = None

    def blocks(self) -> Iterator[bytes]:
        for part in self._parts:
            md5 = hashlib.md5(usedforsecurity=False)
            for block in self.part_blocks(part):
                md5.update(block)
                yield block
            self.digests += md5.digest()

    def part_blocks(self, part: Part) -> Iterator[bytes]:
        block_bytes = self._layout.block_bytes
        offset = 0
        for start in range(0, part.size_bytes, block_bytes):
            size_bytes = min(block_bytes, part.size_bytes - start)
            piece_bytes = -(-size_bytes // self._layout.data_count)
            yield _decode(self._choose(self._pieces(part, offset, piece_bytes)))[:size_bytes]
            offset += HASH_BYTES + piece_bytes

    def _choose(self, available: Iterator[_Piece]) -> list[_Piece]:
        """Return as many pieces as a block needs.

        The first pieces are accepted if they reproduce one spare piece, or if there is no spare
        piece. Otherwise, and in a pass that checks all hashes, each piece must match its hash.
        """
        needed = self._layout.data_count
        chosen = list(islice(available, needed))
        spares = list(islice(available, 1))
        if self._checks_hashes or any(
            _compute(chosen, spare.shard.number) != spare.data for spare in spares
        ):
            chosen = list(islice(filter(self._is_intact, chain(chosen, spares, available)), needed))
        if len(chosen) < needed:
            raise self._failure or Fault(
                f"a block has {len(chosen)} intact shards, and needs {needed}"
            )
        return chosen

    def _is_intact(self, piece: _Piece) -> bool:
        if highway_hash(_HASH_KEY, piece.data) == piece.stored_hash:
            return True
        # Later blocks try this shard last.
        self._shards.remove(piece.shard)
        self._shards.append(piece.shard)
        return False

    def _pieces(self, part: Part, offset: int, size_bytes: int) -> Iterator[_Piece]:
        """Read one block's piece from each shard that has it, on demand."""
        for shard in tuple(self._shards):
            path = f"{self._layout.folder}/{METADATA_FILE}"
            if shard.inline_offset is None:
                path = self._layout.part_file(part)
            try:
                if (file := open_file(shard.drive, path)) is None:
                    continue
                with file:
                    file.seek((shard.inline_offset or 0) + offset)
                    piece = _Piece(shard, file.read(HASH_BYTES), file.read(size_bytes))
            except Fault as fault:
                self._failure = fault
            except OSError as error:
                self._failure = file_error(shard.drive / path, error)
            else:
                if len(piece.data) == size_bytes:
                    yield piece


def _decode(pieces: list[_Piece]) -> bytes:
    held = {piece.shard.number: piece.data for piece in pieces}
    return b"".join(held.get(number) or _compute(pieces, number) for number in range(len(pieces)))


def _compute(pieces: list[_Piece], number: int) -> bytes:
    """Reconstruct the piece of shard ``number`` from ``pieces``."""
    coder = Coder([piece.shard.number for piece in pieces], [number], _vandermonde_row)
    return bytes(coder.compute([piece.data for piece in pieces], len(pieces[0].data))[0])


def _vandermonde_row(number: int, width: int) -> bytes:
    """Return the powers of ``number``: shard n is the value at n of one polynomial."""
    powers = [1]
    while len(powers) < width:
        powers.append(load_library().gf_mul(powers[-1], number))
    return bytes(powers)
