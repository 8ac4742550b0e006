"""The format of an encrypted body: a sequence of AES-256-GCM blocks, without a header.

Every block but the last holds 64 KiB of plaintext. The nonce is the block's number. The associated
data is the part number and a flag that marks the last block. Each body has its own key, derived
from the data key and a random salt, so no nonce is used twice with one key.
"""

import struct
from typing import Final

from sos.base.crypto.cipher import AESGCM, NONCE_BYTES, InvalidTag, derive
from sos.base.errors import Corruption
from sos.blob.store.buffers import PAGE_BYTES, aligned_buffer
from sos.catalog.schema.security.encryption import (
    PLAIN_BLOCK_BYTES,
    STORED_BLOCK_BYTES,
    TAG_BYTES,
    stored_size,
)

Buffer = bytes | memoryview
_ASSOCIATED: Final = struct.Struct(">H?")


def stored_range(size_bytes: int, start: int, stop: int) -> tuple[int, int]:
    """Return the range of the blocks that hold bytes ``[start, stop)`` of the plaintext."""
    first = start // PLAIN_BLOCK_BYTES
    end = -(-stop // PLAIN_BLOCK_BYTES)
    return first * STORED_BLOCK_BYTES, min(end * STORED_BLOCK_BYTES, stored_size(size_bytes))


class BodyCipher:
    """The cipher of one body. ``part_number`` is 0 for an object without parts."""

    __slots__ = ("_aead", "_associated")

    def __init__(self, data_key: bytes, salt: bytes, part_number: int = 0) -> None:
        self._aead = AESGCM(derive(data_key, b"sos body" + salt))
        self._associated = [_ASSOCIATED.pack(part_number, is_last) for is_last in (False, True)]

    def encrypt_block(self, number: int, plain: Buffer, *, is_last: bool) -> bytes:
        return self._aead.encrypt(_nonce(number), plain, self._associated[is_last])

    def encrypt_block_into(self, number: int, plain: Buffer, out: memoryview) -> None:
        """Encrypt a block that is not the last."""
        self._aead.encrypt_into(_nonce(number), plain, self._associated[False], out)

    def decrypt_block_into(
        self, number: int, stored: Buffer, out: memoryview, *, is_last: bool
    ) -> None:
        """Raises: Corruption, after which ``out`` must not be used."""
        try:
            self._aead.decrypt_into(_nonce(number), stored, self._associated[is_last], out)
        except InvalidTag as error:
            raise _not_authentic(number) from error

    def encrypt_small(self, plain: bytes) -> bytes:
        """Encrypt a whole body of at most one block."""
        assert len(plain) <= PLAIN_BLOCK_BYTES
        return self.encrypt_block(0, plain, is_last=True) if plain else b""

    def decrypt_small(self, stored: bytes, size_bytes: int) -> bytes:
        """Invert ``encrypt_small`` for a plaintext of ``size_bytes``. Raises: Corruption."""
        if len(stored) != stored_size(size_bytes):
            raise Corruption("an encrypted body differs from its recorded size")
        try:
            return self._aead.decrypt(_nonce(0), stored, self._associated[True]) if stored else b""
        except InvalidTag as error:
            raise _not_authentic(0) from error


class Encryptor:
    """Encrypts a body as it arrives. The result does not depend on how the input is cut."""

    def __init__(self, cipher: BodyCipher, size_bytes: int | None = None) -> None:
        """Without the body's size, a full block waits until the next byte shows it is not last."""
        self._cipher = cipher
        self._size_bytes = size_bytes or 0
        self._number = 0
        self._block = b""  # The plaintext of the current block, which may be the last.
        self._sent_bytes = 0  # How much of that block's ciphertext has been returned.

    def update(self, chunk: Buffer) -> Buffer:
        """Return more ciphertext. It is not empty unless ``chunk`` is."""
        rest = memoryview(chunk)
        ready_bytes = len(self._block) + len(rest)
        has_more = self._number * PLAIN_BLOCK_BYTES + ready_bytes < self._size_bytes
        count = (ready_bytes if has_more else ready_bytes - 1) // PLAIN_BLOCK_BYTES
        if count <= 0:
            # Members drop a silent upload, so a slow client's bytes must not wait for a whole
            # block. In GCM only the tag depends on later bytes and on the flag, and it is withheld.
            self._block += rest
            start = self._sent_bytes
            self._sent_bytes = len(self._block)
            return self._encrypt_as_last()[start:-TAG_BYTES]
        # The buffer is aligned like the blob's file, so that the blob writer need not copy it.
        skip = -self._number * STORED_BLOCK_BYTES % PAGE_BYTES
        out = aligned_buffer(count * STORED_BLOCK_BYTES, skip=skip)
        for at in range(0, len(out), STORED_BLOCK_BYTES):
            missing = PLAIN_BLOCK_BYTES - len(self._block)
            plain = self._block + rest[:missing] if self._block else rest[:missing]
            self._cipher.encrypt_block_into(self._number, plain, out[at : at + STORED_BLOCK_BYTES])
            self._number = self._number + 1
            self._block = b""
            rest = rest[missing:]
        start = self._sent_bytes
        self._sent_bytes = 0
        self._block = bytes(rest)
        return out[start:]

    def finish(self) -> bytes:
        """Return the rest of the ciphertext. The encryptor must not be used afterwards."""
        assert self._block or not self._number, "the body ended before its announced size"
        return self._encrypt_as_last()[self._sent_bytes :] if self._block else b""

    def _encrypt_as_last(self) -> bytes:
        return self._cipher.encrypt_block(self._number, self._block, is_last=True)


class Decryptor:
    """Decrypts bytes ``[start, stop)`` of a body from the ciphertext in their ``stored_range``."""

    def __init__(self, cipher: BodyCipher, size_bytes: int, start: int, stop: int) -> None:
        assert 0 <= start <= stop <= size_bytes
        self._cipher = cipher
        self._size_bytes = size_bytes
        self._position = start
        self._stop = stop
        self._partial = b""  # The start of a block whose end has not arrived.

    @property
    def is_done(self) -> bool:
        return self._position == self._stop

    def update(self, chunk: Buffer) -> memoryview:
        """Return the plaintext of the blocks that ``chunk`` completes. Raises: Corruption."""
        rest = memoryview(chunk)
        number, skipped = divmod(self._position, PLAIN_BLOCK_BYTES)
        offset = self._position - skipped
        stored_bytes = len(self._partial) + len(rest)
        if stored_bytes >= stored_size(self._size_bytes - offset):
            out = aligned_buffer(self._size_bytes - offset)
        else:
            out = aligned_buffer(stored_bytes // STORED_BLOCK_BYTES * PLAIN_BLOCK_BYTES)
        filled = 0
        while offset + filled < self._stop:
            left_bytes = self._size_bytes - offset - filled
            count = min(left_bytes, PLAIN_BLOCK_BYTES)
            missing = count + TAG_BYTES - len(self._partial)
            if len(rest) < missing:
                self._partial += rest
                break
            stored = self._partial + rest[:missing] if self._partial else rest[:missing]
            plain = out[filled : filled + count]
            self._cipher.decrypt_block_into(number, stored, plain, is_last=count == left_bytes)
            number = number + 1
            filled = filled + count
            rest = rest[missing:]
            self._partial = b""
        wanted = out[skipped : min(filled, self._stop - offset)]
        self._position += len(wanted)
        return wanted


def _nonce(number: int) -> bytes:
    return number.to_bytes(NONCE_BYTES, "big")


def _not_authentic(number: int) -> Corruption:
    return Corruption(f"block {number} of an encrypted body fails authentication")
