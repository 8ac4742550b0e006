"""The load and the faults of a chaos run with erasure coding."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from itertools import count
from typing import Final

from sos.base.errors import SosError
from sos.catalog.schema.model import BlobRecord
from sos.shared.redundancy import Scheme
from tests.support.chaos.cluster import CREDENTIALS, ERASURE_POINTS, ChaosCluster, FaultRecord
from tests.support.chaos.processes import crashed_at_a_point
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.objects import MIB, catalog_view, referenced_blobs
from tests.support.s3.load_client import Connection, ConnectionLost
from tests.support.unreached import Unreached

SCHEMES: Final = {str(one): one for one in (Scheme(2, 1), Scheme(2, 2), Scheme(3, 1), Scheme(3, 2))}
_BUCKET: Final = "large"
_OBJECTS: Final = 12
_RESTING: Final = 4  # These objects are never deleted, so they go through every fault.
_WRITE_EVERY_S: Final = 1.0
_READ_EVERY_S: Final = 0.2
_SETTLE_S: Final = 120.0


class LargeObjects:
    """P32: writes, reads and deletes objects that are large enough to be encoded.

    Each key is written once, so a read of a live key has exactly one right answer.
    """

    def __init__(self, bed: ChaosCluster, seed: int, counts: Counter[str]) -> None:
        self._bed = bed
        self._random = random.Random(f"{seed}/large")
        self._counts = counts
        self._numbers = count()
        self._live: dict[str, bytes] = {}  # By path, oldest first.

    async def prepare(self) -> None:
        """Set the scheme, and wait until the first objects are encoded."""
        bed = self._bed
        await _set_scheme(bed, bed.erasure)
        if not bed.encodes_on_arrival:
            await _encode_in_background(bed)
        await bed.post("/cluster/repair-after", {"repair_after_s": 3})
        await bed.request("PUT", f"/{_BUCKET}")
        for _ in range(_OBJECTS):
            await self._write()
        if not bed.encodes_on_arrival:
            await wait_converted(bed, bed.erasure)

    async def encode_remaining(self) -> None:
        """Wait until every object is encoded, also those that fell back to replicas."""
        if self._bed.encodes_on_arrival and not self._counts["encoded_on_arrival"]:
            self._bed.problems.append("load: no object was encoded on arrival")
        await _encode_in_background(self._bed)
        await wait_converted(self._bed, self._bed.erasure)

    async def run(self) -> None:
        """Replace and read objects until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_replacing())
            for node in self._bed.nodes:
                group.create_task(self._keep_reading(node))

    async def read_back(self) -> None:
        """Read every object through every node of the idle cluster."""
        for node in self._bed.nodes:
            for path, body in self._live.items():
                if not await self._read(node, path, 0, len(body)):
                    self._bed.problems.append(f"alive: {path} cannot be read through {node.name}")

    async def _write(self) -> str:
        path = f"/{_BUCKET}/{next(self._numbers)}"
        body = self._random.randbytes(self._random.randint(MIB, 5 * MIB // 2))
        # The nodes take turns, so that a fault on any of them can meet an upload.
        await self._bed.request("PUT", path, body, first=self._counts["written"])
        self._live[path] = body
        self._counts["written"] += 1
        return path

    async def _count_form(self, path: str) -> None:
        """Count how a new object was stored. The background pass waits for ten minutes."""
        async with self._bed.claimed("any") as node:
            # The node may still be fetching its catalog, or may not have applied the write.
            with suppress(OSError, SosError), catalog_view(node) as view:
                bucket = view.bucket(_BUCKET)
                if found := bucket and view.object(bucket.bucket_id, path.rpartition("/")[2]):
                    is_encoded = view.blob_file(found.blob).scheme is not None
                    self._counts["encoded_on_arrival" if is_encoded else "fell_back"] += 1

    async def _keep_replacing(self) -> None:
        while True:
            with suppress(Unreached):  # The write probe judges the availability of writes.
                written = await self._write()
                await asyncio.sleep(_WRITE_EVERY_S)
                if self._bed.encodes_on_arrival:
                    await self._count_form(written)
                path = self._random.choice(list(self._live)[_RESTING:])
                del self._live[path]
                await self._bed.request("DELETE", path)

    async def _keep_reading(self, node: TestNode) -> None:
        while True:
            await asyncio.sleep(_READ_EVERY_S * len(self._bed.nodes))
            path = self._random.choice(list(self._live))
            start, stop = 0, len(self._live[path])
            if self._random.random() < 0.5:
                start, stop = sorted(self._random.sample(range(stop + 1), 2))
            self._counts["read" if await self._read(node, path, start, stop) else "unread"] += 1

    async def _read(self, node: TestNode, path: str, start: int, stop: int) -> bool:
        """Return whether the node sent the range. A fault may only delay or refuse a read."""
        expected, headers = self._live[path][start:stop], (("range", f"bytes={start}-{stop - 1}"),)
        with closing(Connection(node.host, node.s3_port, CREDENTIALS)) as connection:
            try:
                answer = await connection.request("GET", path, headers=headers)
            except ConnectionLost, TimeoutError:
                return False
        what = f"{path} [{start}, {stop}) through {node.name}"
        if answer.status == 206 and answer.body != expected:
            self._bed.problems.append(f"bytes: {what}")
        elif answer.status not in (206, 503) and path in self._live:
            self._bed.problems.append(f"kept: {what}: {answer.status} {answer.body[:300]!r}")
        return answer.status == 206


async def _set_scheme(bed: ChaosCluster, scheme: Scheme | None) -> None:
    await bed.post("/cluster/erasure", {"erasure": str(scheme or "off"), "confirm": True})


async def _encode_in_background(bed: ChaosCluster) -> None:
    await bed.post("/cluster/erasure-after", {"erasure_after_s": 1})


async def wait_converted(bed: ChaosCluster, scheme: Scheme | None) -> None:
    """Wait until the large blobs that exist now have ``scheme``."""
    await _wait_for_blobs(bed, lambda record: record.scheme == scheme, f"blobs have {scheme=}")


async def _wait_for_blobs(
    bed: ChaosCluster, is_done: Callable[[BlobRecord], bool], what: str
) -> None:
    """Wait until each large blob that exists now is deleted or ``is_done``."""
    pending: set[bytes] | None = None

    async def are_done() -> bool:
        nonlocal pending
        await asyncio.sleep(0.3)
        async with bed.claimed("any") as node:
            try:
                records = referenced_blobs(node)
            except OSError, SosError:  # The node is still fetching its catalog.
                return False
        large = [one for one in records if one.parent is None and one.size_bytes >= MIB]
        found = {one.blob for one in large if not is_done(one)}
        pending = found if pending is None else pending & found
        return not pending

    await bed.until(are_done, what, _SETTLE_S)


@asynccontextmanager
async def scheme_changed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Convert the blobs to another scheme or to replicas. The next fault meets the way back."""
    fitting = [one for one in SCHEMES.values() if one.total <= len(bed.nodes)]
    scheme = record.random.choice([None, *(one for one in fitting if one != bed.erasure)])
    async with bed.resizing:
        await _set_scheme(bed, scheme)
        record.hit(str(scheme or "off"))
        try:
            yield
            forms = {scheme, None} if bed.encodes_on_arrival else {scheme}  # A fallback waits.
            await _wait_for_blobs(bed, lambda blob: blob.scheme in forms, f"blobs have {scheme=}")
        finally:
            await _set_scheme(bed, bed.erasure)


def encoder_crashed(bed: ChaosCluster, record: FaultRecord) -> AbstractAsyncContextManager[None]:
    """Kill a gateway at a random failpoint of erasure coding."""
    points = [one for one in ERASURE_POINTS if (".arrival." in one) == bed.encodes_on_arrival]
    return crashed_at_a_point(bed, record, points)


@asynccontextmanager
async def rebuilt_elsewhere(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Stop a node until the others have rebuilt its fragments."""
    async with bed.resizing, bed.claimed(record.fault.target) as node:

        def is_elsewhere(blob: BlobRecord) -> bool:
            names = {holder.partition("@")[0] for holder in blob.nodes} - {node.name}
            return blob.scheme is None or len(names) == blob.scheme.total

        await bed.kill(node)
        record.hit(node.name)
        try:
            yield
            await _wait_for_blobs(bed, is_elsewhere, f"the fragments of {node.name} are rebuilt")
        finally:
            await bed.restart(node)
