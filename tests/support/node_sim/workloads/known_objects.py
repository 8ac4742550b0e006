"""Objects whose bytes are known, for a client that checks whether the store serves."""

from contextlib import aclosing
from functools import partial
from typing import Final

from sos.catalog.schema.model import AccessKeyId, Stored
from sos.catalog.schema.results import Rejection
from sos.service.objects.requests import ObjectRef, PutRequest
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.workloads.clients import BUCKET, HEADERS, Body, body_of
from tests.support.node_sim.workloads.cold_objects import COLD

_KEY: Final = AccessKeyId(ACCESS_KEY)
INLINE_BYTES: Final = 300
BLOB_BYTES: Final = 18_000
_FIRST_BODY: Final = 1 << 41  # Above the numbers of all other bodies.
_STEP_S: Final = 0.1
_RETRY_S: Final = 0.5
# A client retries for this long. That covers a spin-up, a hung disk's 30 s and an election.
SERVE_S: Final = 90.0


class KnownObjects:
    """The objects of the plain buckets at rest, and every write acknowledged since."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self._bodies = {}  # By bucket and key.
        self._write_count = 0

    def learn(self):
        """Read the objects that exist, and add one of each kind. Return any failure."""
        machines = list(self._cluster.machines.values())
        listings = {name: partial(self._learn, name) for name in (BUCKET, COLD)}
        return self._complete(listings, machines) or self.write(machines)

    def write(self, machines):
        """Write an inline object and a blob through ``machines``. Return any failure."""
        puts = {
            f"a PUT of {size} bytes": self._new_put(size) for size in (INLINE_BYTES, BLOB_BYTES)
        }
        return self._complete(puts, machines)

    def write_once(self, machine, size_bytes):
        """Begin a write that may fail."""
        if gateways := _gateways([machine]):
            self._cluster.call(self._new_put(size_bytes), gateways[0])

    def read_all(self, machines, *, only_inline=False):
        """Read every object through ``machines``. Return any failure."""
        reads = {
            f"a GET of {bucket}/{key}": partial(self._compare, bucket, key)
            for (bucket, key), body in self._bodies.items()
            if not only_inline or len(body) <= INLINE_BYTES
        }
        return self._complete(reads, machines)

    def _complete(self, requests, machines):
        """Retry all requests until they succeed. Describe one that does not, or return ""."""
        world, left = self._world, dict.fromkeys(requests, "no answer")
        attempts, retry_at_s = {}, dict.fromkeys(requests, 0.0)

        def is_done():
            for name in list(left):
                gateway, answers = attempts.get(name, (None, []))
                if answers == [True]:
                    del left[name]
                elif gateway is not None and (answers or gateway.loop.is_dead):
                    left[name] = repr(answers[0]) if answers else "a reset"
                    retry_at_s[name] = world.now + _RETRY_S
                    del attempts[name]
                elif gateway is None and world.now >= retry_at_s[name] and _gateways(machines):
                    gateway = world.load.choice(_gateways(machines))
                    attempts[name] = gateway, self._cluster.call(requests[name], gateway)
            return not left

        world.wait_for(is_done, SERVE_S, _STEP_S)
        self._cluster.watch.check()
        return next(
            (f"{name} gets {answer} for {SERVE_S:.0f} s" for name, answer in left.items()), ""
        )

    def _new_put(self, size_bytes):
        self._write_count += 1
        body = body_of(_FIRST_BODY + self._write_count, size_bytes)
        return partial(self._put, f"known-{self._write_count}", body)

    async def _put(self, key, body, cases):
        request = PutRequest(
            target=ObjectRef(access_key=_KEY, bucket=COLD, key=key), headers=HEADERS
        )
        upload = Body(body, 0.0, declares_length=True)
        result = await cases.objects.put(cases.sessions.internal(), request, upload)
        if not isinstance(result, Stored):
            return result
        self._bodies[COLD, key] = body
        return True

    async def _learn(self, bucket, cases):
        page = await cases.buckets.list_keys(
            cases.sessions.internal(), _KEY, bucket, prefix="", delimiter="", after="", limit=1000
        )
        assert not page.truncated
        for listed in page.objects:
            self._bodies[bucket, listed.key] = await _read(bucket, listed.key, cases)
        return True

    async def _compare(self, bucket, key, cases):
        body = await _read(bucket, key, cases)
        if body != self._bodies[bucket, key]:
            found = body if isinstance(body, Rejection) else "other bytes"
            self._cluster.watch.fail("P1", f"a GET of {bucket}/{key} returns {found}")
        self._world.count("known_object_read")
        return True


def _gateways(machines):
    return [
        gateway for machine in machines for gateway in machine.gateways.values() if gateway.cases
    ]


async def _read(bucket, key, cases):
    session, target = cases.sessions.internal(), ObjectRef(access_key=_KEY, bucket=bucket, key=key)
    found = await cases.reader.find(session, target, with_body=True)
    if isinstance(found, Rejection):
        return found
    chunks = cases.reader.read(
        session, cases.reader.unlock(found, None), 0, found.record.size_bytes
    )
    async with aclosing(chunks):
        return b"".join([bytes(chunk) async for chunk in chunks])
