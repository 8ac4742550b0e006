"""Encrypts uploads and decrypts reads while they stream. Large chunks go to a thread."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import Executor
from contextlib import aclosing
from copy import replace
from typing import Final, Self

from sos.base.errors import Corruption
from sos.base.limits import KIB
from sos.base.timing.clock import IdSource
from sos.blob.reader import BlobStream
from sos.catalog.schema.security.encryption import SALT_BYTES, stored_size
from sos.service.encryption.blocks import BodyCipher, Buffer, Decryptor, Encryptor, stored_range
from sos.service.encryption.keys import DataKey
from sos.service.objects.requests import UploadBody, UploadDigests

_ON_LOOP_BYTES_MAX: Final = 256 * KIB  # A thread would cost more than the cipher.
# The blob writer sends everything up to a multiple of this size at once, and may keep the rest.
_UNIT_BYTES: Final = 128 * KIB


class BodyEncryption:
    """Creates the encrypted uploads and decrypted streams of one gateway."""

    def __init__(self, executor: Executor | None, ids: IdSource) -> None:
        self._executor = executor
        self._ids = ids

    def of_object(self, body: UploadBody, key: DataKey) -> EncryptedBody:
        """Encrypt the body of an object. ``key`` must be new, and used for no other body."""
        return EncryptedBody(body, key, key.body_cipher(), self._executor)

    def of_part(self, body: UploadBody, key: DataKey, number: int) -> tuple[EncryptedBody, bytes]:
        """Encrypt a part under a new salt, and also return that salt."""
        salt = self._ids.random_bytes(SALT_BYTES)
        return EncryptedBody(body, key, key.part_cipher(number, salt), self._executor), salt

    async def decrypt(
        self, source: BlobStream, cipher: BodyCipher, size_bytes: int, start: int, stop: int
    ) -> DecryptedStream:
        """Decrypt ``[start, stop)`` from its ``stored_range``, and authenticate the first block.

        The result owns ``source``. Raises: Corruption, Unavailable.
        """
        stream = DecryptedStream(source, cipher, size_bytes, (start, stop), self._executor)
        try:
            await stream.begin()
        except BaseException:
            await stream.aclose()
            raise
        return stream


class EncryptedBody:
    """An ``UploadBody`` with the ciphertext of another, and the digests of the plaintext."""

    def __init__(
        self, plain: UploadBody, key: DataKey, cipher: BodyCipher, executor: Executor | None
    ) -> None:
        plain_bytes = plain.expected_bytes
        self.expected_bytes = None if plain_bytes is None else stored_size(plain_bytes)
        self._plain = plain
        self._key = key
        self._cipher = cipher
        self._executor = executor

    async def __aiter__(self) -> AsyncGenerator[Buffer]:
        encryptor = Encryptor(self._cipher, self._plain.expected_bytes)
        offset = 0
        async with aclosing(aiter(self._plain)) as chunks:
            async for chunk in chunks:
                stored = await _run(self._executor, encryptor.update, chunk)
                offset += len(stored)
                cut = max(len(stored) - offset % _UNIT_BYTES, 0)
                if cut:
                    yield stored[:cut]
                if cut < len(stored):
                    yield bytes(stored[cut:])  # A view would keep the whole buffer alive.
                del chunk, stored
        if last := encryptor.finish():
            yield last

    async def read_whole(self) -> bytes:
        return self._cipher.encrypt_small(await self._plain.read_whole())

    def digests(self) -> UploadDigests:
        digests = self._plain.digests()
        md5 = self._key.stored_md5(digests.md5)
        return digests if md5 is digests.md5 else replace(digests, md5=md5)


class DecryptedStream:
    """A ``BlobStream`` of plaintext. It returns only bytes whose block has been authenticated."""

    def __init__(
        self,
        source: BlobStream,
        cipher: BodyCipher,
        size_bytes: int,
        span: tuple[int, int],
        executor: Executor | None,
    ) -> None:
        self._source = source
        self._cipher = cipher
        self._size_bytes = size_bytes
        self._start, self._stop = span
        self._executor = executor
        self._decryptor = Decryptor(cipher, size_bytes, *span)
        self._next: memoryview | None = None

    async def begin(self) -> None:
        """Decrypt the next piece, unless the range has ended. Raises: Corruption, Unavailable."""
        while not self._next and not self._decryptor.is_done:
            stored = await anext(self._source, None)
            if stored is None:
                raise Corruption("an encrypted body is shorter than its recorded size")
            self._next = await _run(self._executor, self._decryptor.update, stored)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> memoryview:
        """Raises: Corruption, Unavailable."""
        await self.begin()
        piece = self._next
        self._next = None
        if piece:
            return piece
        # A source that has reached its end can reuse its connection to the holder.
        await anext(self._source, None)
        raise StopAsyncIteration

    async def restart(self, position: int) -> None:
        """Release all buffered data, and continue at ``position`` bytes into the range."""
        size_bytes = self._size_bytes
        start = self._start + position
        stop = self._stop
        self._next = None
        self._decryptor = Decryptor(self._cipher, size_bytes, start, stop)
        opened_at, _ = stored_range(size_bytes, self._start, stop)
        await self._source.restart(stored_range(size_bytes, start, stop)[0] - opened_at)

    async def aclose(self) -> None:
        await self._source.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


async def _run[T](executor: Executor | None, update: Callable[[Buffer], T], chunk: Buffer) -> T:
    if len(chunk) <= _ON_LOOP_BYTES_MAX:
        return update(chunk)
    return await asyncio.get_running_loop().run_in_executor(executor, update, chunk)
