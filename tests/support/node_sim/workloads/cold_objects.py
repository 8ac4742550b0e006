"""Objects that are written once and never deleted, with slow readers that race against drops."""

import asyncio
from contextlib import aclosing
from typing import Final

from sos.base.errors import Corruption, Unavailable
from sos.catalog.schema.model import AccessKeyId
from sos.catalog.schema.results import Rejection
from sos.service.objects.requests import ObjectRef, PutRequest
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.workloads.clients import HEADERS, Body, body_of

COLD: Final = "cold"
_SIZES: Final = (*(17_000 + 100 * number for number in range(22)), 200_000, 2_200_000)
COLD_MAX: Final = len(_SIZES)
_READ_EVERY_S: Final = 0.4
_FIRST_BODY: Final = 1 << 40  # Above the numbers of all other bodies.


def _target(number):
    return ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=COLD, key=str(number))


def _data(number):
    return body_of(_FIRST_BODY + number, _SIZES[number])


def put_cold(number, cases):
    """Return the request that writes one of the objects."""
    request = PutRequest(target=_target(number), headers=HEADERS)
    body = Body(_data(number), 0.0, declares_length=True)
    return cases.objects.put(cases.sessions.internal(), request, body)


class ColdReader:
    """P1: a read of a live object never fails because a replica was dropped.

    Each read pauses after its lookup and between blocks, so its list of holders becomes stale. If
    ``is_calm``, no fault is injected, and a read may not even be refused as unavailable.
    """

    def __init__(self, cluster, clients, *, count, is_calm):
        self._count = count
        self._cluster = cluster
        self._clients = clients
        self._is_calm = is_calm
        self._next()

    def _next(self):
        world = self._cluster.world
        if not self._clients.is_on:
            return
        world.at(world.load.expovariate(1 / _READ_EVERY_S), self._next)
        if gateways := self._cluster.serving():
            gateway = world.load.choice(gateways)
            number = world.load.choice([self._count - 1, *range(self._count)])
            pause_s = world.load.choice([0.0, 2.0, 5.0, 9.0])
            self._cluster.call(lambda _: self._read(gateway, number, pause_s), gateway)

    async def check(self, cases):
        """Read every object at rest."""
        for number in range(self._count):
            found = await cases.reader.find(
                cases.sessions.internal(), _target(number), with_body=True
            )
            await self._read_body(cases, found, number, 0.0)

    async def _read(self, gateway, number, pause_s):
        cases, watch = gateway.cases, self._cluster.watch
        found = await cases.reader.find(cases.sessions.internal(), _target(number), with_body=True)
        if isinstance(found, Rejection):
            watch.fail("P8", f"cold object {number} is not found: {found}")
            return
        before = watch.blobs[found.record.blob]
        await asyncio.sleep(pause_s)
        try:
            await self._read_body(cases, found, number, pause_s / 2)
        except Unavailable as error:
            # A node that is being removed stops serving.
            if self._is_calm and self._cluster.listed_member(gateway.machine) is not None:
                watch.fail("P1", f"cold object {number} is unavailable without a fault: {error}")
            return
        after, count = watch.blobs[found.record.blob], self._cluster.world.count
        count("read_across_drop", not set(before.holders) <= set(after.holders))
        count("read_across_conversion", before.scheme != after.scheme)

    async def _read_body(self, cases, found, number, pause_s):
        found, read = cases.reader.unlock(found, None), b""
        chunks = cases.reader.read(cases.sessions.internal(), found, 0, _SIZES[number])
        try:
            async with aclosing(chunks):
                async for chunk in chunks:
                    read += chunk
                    if len(read) < _SIZES[number]:
                        await asyncio.sleep(pause_s)
        except Corruption as error:
            self._cluster.watch.fail("P1", f"cold object {number} cannot be read: {error}")
            return
        if read != _data(number):
            self._cluster.watch.fail("P7", f"cold object {number} has other bytes")
