"""Compares a mirror's current objects with those of its source, for `sos mirror verify`."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from contextlib import aclosing
from copy import replace
from functools import partial
from typing import Final

from sos.base.checksum import crc64nvme
from sos.base.concurrency import task_group
from sos.base.errors import Corruption, NotFound
from sos.catalog.schema.model import BucketRecord
from sos.catalog.store.reading.views import View
from sos.mirror.client import MirrorError, SourceClient
from sos.service.encryption.key_requests import CustomerKeyError
from sos.service.ingest.messages import encode
from sos.service.mirror.inventory import digest, read_inventory, stored_segments
from sos.service.mirror.messages import Facts, Inventory
from sos.service.objects.parts import PartsStream, Segment
from sos.service.objects.requests import FoundObject
from sos.service.services import Services
from sos.shared.mirrors import Comparison, Mismatch

_REQUESTS_MAX: Final = 32
_READS_MAX: Final = 4


class Comparer:
    """Compares the current objects of both buckets. Raises: MirrorError, NotFound, Unavailable.

    With ``is_deep``, it also reads the mirror's bytes instead of trusting their stored CRC.
    """

    def __init__(
        self, services: Services, client: SourceClient, bucket: str, *, is_deep: bool
    ) -> None:
        self._services = services
        self._client = client
        self._bucket = bucket
        self._is_deep = is_deep
        self._requests = asyncio.Semaphore(_REQUESTS_MAX)
        self._reads = asyncio.Semaphore(_READS_MAX)

    async def page(self, after: str) -> Comparison:
        """Compare one page of keys after ``after``. It ends where the shorter side's page ends."""
        theirs, ours = await self._inventories(after=after)
        if theirs.cursor is not None and theirs.cursor <= after:
            raise MirrorError("the source's listing does not advance")
        end = min(filter(None, (theirs.cursor, ours.cursor)), default=None)
        keys = sorted({facts.key for facts in (*theirs.objects, *ours.objects)})
        covered = [key for key in keys if end is None or key <= end]
        found = await self._compare(covered, [(theirs, ours)])
        return Comparison(equal=found.equal, mismatches=found.mismatches, cursor=end)

    async def keys(self, keys: list[str]) -> Comparison:
        return await self._compare(keys, await _run_all(self._inventories(key=key) for key in keys))

    async def _inventories(self, *, after: str = "", key: str = "") -> tuple[Inventory, Inventory]:
        arguments = {"key": key} if key else {"cursor": after}
        async with self._requests:
            theirs = await self._client.call(
                Inventory, "GET", self._bucket, arguments, "sos-mirror-inventory"
            )
        query = partial(read_inventory, keys=self._services.keys, after=after, key=key)
        return theirs, await self._read(query)

    async def _compare(
        self, keys: list[str], inventories: list[tuple[Inventory, Inventory]]
    ) -> Comparison:
        originals = {facts.key: facts for theirs, _ in inventories for facts in theirs.objects}
        copies = {facts.key: facts for _, ours in inventories for facts in ours.objects}
        found = await _run_all(
            self._mismatch(key, originals.get(key), copies.get(key)) for key in keys
        )
        mismatches = tuple(filter(None, found))
        return Comparison(equal=len(keys) - len(mismatches), mismatches=mismatches)

    async def _mismatch(
        self, key: str, original: Facts | None, copy: Facts | None
    ) -> Mismatch | None:
        if original is None:
            problem = "only in the mirror" if copy else ""
        elif copy is None:
            problem = "missing in the mirror"
        else:
            try:
                copy = await self._with_crc_from_disk(copy, original)
                problem = _describe_difference(original, copy)
            except Corruption:
                problem = "the mirror's bytes are damaged or missing"
        if not problem:
            return None
        theirs, ours = (digest(encode(facts)) if facts else b"" for facts in (original, copy))
        return Mismatch(key=key, problem=problem, original=theirs, copy=ours)

    async def _with_crc_from_disk(self, copy: Facts, original: Facts) -> Facts:
        """Return ``copy`` with the CRC of its bytes on disk, if the stored CRC is not enough."""
        # This cluster's default encryption also applies to objects that are unencrypted at the
        # source. Their CRCs are comparable only after decryption.
        decrypts = bool(copy.encryption) and not original.encryption
        if not (decrypts or self._is_deep):
            return copy
        async with self._reads:
            content = await self._read_crc(copy.key, decrypts=decrypts)
        return replace(copy, content=content, encryption=b"" if decrypts else copy.encryption)

    async def _read_crc(self, key: str, *, decrypts: bool) -> bytes:
        """Return the CRC of an object's bytes, or b"" if it is gone or needs an SSE-C key."""
        reader = self._services.reader
        crc = 0

        def locate(view: View, bucket: BucketRecord) -> tuple[FoundObject, list[Segment]] | None:
            record = view.visible_object(bucket, key)
            return (reader.locate(view, record), stored_segments(view, record)) if record else None

        if (located := await self._read(locate)) is None:
            return b""
        found, segments = located
        chunks: AsyncGenerator[memoryview] | PartsStream
        if decrypts:
            try:
                found = reader.unlock(found, None)
            except CustomerKeyError:
                return b""
            session = self._services.sessions.internal()
            chunks = reader.read(session, found, 0, found.record.size_bytes)
        else:
            chunks = await reader.open_segments(segments)
        async with aclosing(chunks):
            async for chunk in chunks:
                crc = crc64nvme(chunk, crc)
        return crc.to_bytes(8)

    async def _read[T](self, query: Callable[[View, BucketRecord], T]) -> T:
        def in_bucket(view: View) -> T:
            if (bucket := view.bucket(self._bucket)) is None:
                raise NotFound(f"the bucket {self._bucket} was deleted")
            return query(view, bucket)

        return await self._services.sessions.catalog.read(in_bucket)


def _describe_difference(original: Facts, copy: Facts) -> str:
    names = Facts.__struct_fields__
    differing = [name for name in names if getattr(original, name) != getattr(copy, name)]
    return f"differs in {', '.join(differing)}" if differing else ""


async def _run_all[T](steps: Iterable[Coroutine[None, None, T]]) -> list[T]:
    async with task_group() as group:
        tasks = [group.create_task(step) for step in steps]
    return [task.result() for task in tasks]
