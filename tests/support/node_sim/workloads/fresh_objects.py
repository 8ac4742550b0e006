"""Objects that are encoded on arrival during the faults, and are never overwritten."""

import asyncio
from contextlib import aclosing, contextmanager
from functools import partial
from typing import Final
from unittest.mock import patch

from sos.base.errors import Corruption
from sos.base.features import LEVEL_ERASURE
from sos.catalog.schema.model import AccessKeyId, Stored
from sos.catalog.schema.replicas.erasure import SetBucketErasure
from sos.catalog.schema.results import Rejection
from sos.service.encryption.key_requests import SSE_S3
from sos.service.objects.bodies import StagedBlob
from sos.service.objects.requests import ObjectRef, PutRequest
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.workloads.clients import HEADERS, Body, body_of

FRESH: Final = "fresh"
_WRITE_EVERY_S: Final = 0.3
_FIRST_WRITES: Final = 3  # These start at once, so the first fault finds them in progress.
_SIZES: Final = (17_000, 40_000)
_STREAMED_BYTES: Final = 2_200_000  # Under 2+M, each fragment has two blocks.
_COMMIT_DELAYS_S: Final = (0.0, 0.0, 0.0, 0.1, 0.5, 1.5)


@contextmanager
def delaying_commits(world):
    """Hold some encoded bodies before their proposal, because faults rarely hit that moment."""
    commit = StagedBlob.commit

    async def commit_later(staged, *arguments):
        if staged.body.scheme is None:
            return await commit(staged, *arguments)
        await asyncio.sleep(world.load.choice(_COMMIT_DELAYS_S))
        result = await commit(staged, *arguments)
        world.count("arrival_refused", result is Rejection.HOLDERS_TOO_FEW)
        return result

    with patch.object(StagedBlob, "commit", commit_later):
        yield


def _target(number):
    return ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=FRESH, key=str(number))


class FreshObjects:
    """P39: an acknowledged object keeps its bytes, and any other is absent or whole.

    The bucket is sometimes exempt from erasure coding for a moment.
    """

    def __init__(self, cluster, clients):
        self._cluster = cluster
        self._clients = clients
        self._sizes = {}  # By the number of the object.
        self._acknowledged = set()
        world, seconds = cluster.world, cluster.configuration.seconds
        times = [world.load.uniform(0.0, seconds) for _ in range(int(seconds / _WRITE_EVERY_S))]
        for at in [0.0] * _FIRST_WRITES + times:
            world.at(at, partial(self._start, self._write))
        if world.load.random() < 0.3:
            world.at(world.load.uniform(0.5, seconds), partial(self._start, self._exempt))

    async def check(self, cases):
        """Read every object at rest."""
        for number in list(self._sizes):
            await self._read(cases, number)

    def _start(self, work):
        if self._cluster.serving():
            self._cluster.call(work)

    async def _exempt(self, cases):
        if self._cluster.watch.level >= LEVEL_ERASURE:
            session = cases.sessions.internal()
            await session.propose(SetBucketErasure(bucket=FRESH, is_exempt=True))
            await asyncio.sleep(0.7)
            await session.propose(SetBucketErasure(bucket=FRESH, is_exempt=False))

    async def _write(self, cases):
        draw, number = self._cluster.world.load, self._clients.recorder.number()
        size, pause_s = draw.randint(*_SIZES), draw.choice([0.0, 0.0, 0.1])
        if draw.random() < 0.03:
            size, pause_s = _STREAMED_BYTES, 0.0
        self._sizes[number] = size
        encryption = SSE_S3 if self._cluster.has_master_key else None
        request = PutRequest(target=_target(number), headers=HEADERS, encryption=encryption)
        body = Body(body_of(number, size), pause_s, declares_length=True)
        if isinstance(await cases.objects.put(cases.sessions.internal(), request, body), Stored):
            self._acknowledged.add(number)
            self._cluster.world.at(0.0, partial(self._start, partial(self._read, number=number)))

    async def _read(self, cases, number):
        fail, size = self._cluster.watch.fail, self._sizes[number]
        session, must_exist = cases.sessions.internal(), number in self._acknowledged
        found = await cases.reader.find(session, _target(number), with_body=True)
        if isinstance(found, Rejection):
            if must_exist:
                fail("P1", f"fresh object {number} is not found: {found}")
            return
        chunks = cases.reader.read(session, cases.reader.unlock(found, None), 0, size)
        try:
            async with aclosing(chunks):
                read = b"".join([bytes(chunk) async for chunk in chunks])
        except Corruption as error:
            fail("P39", f"fresh object {number} cannot be read: {error}")
            return
        if read != body_of(number, size):
            fail("P7", f"fresh object {number} has other bytes")
