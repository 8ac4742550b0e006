"""The order, the batches and the failures of the copier that import and restore share."""

import asyncio
from collections import defaultdict
from functools import partial

import pytest

from sos.service.ingest.messages import NewVersion, Outcome, Status
from sos.tools.transfer.bulk_client import BulkInterrupted
from sos.tools.transfer.version_copier import Result, VersionChain, VersionCopier

KEYS = [f"k{number}" for number in range(600)]
ORIGINS = [b"old", b"middle", b"new"]


class Ingest:
    def __init__(self, failing_request=None):
        self.histories = defaultdict(list)
        self.request_count = 0
        self.failing_request = failing_request

    async def store(self, _bucket, versions):
        self.request_count += 1
        if self.request_count == self.failing_request:
            raise BulkInterrupted("the cluster is down")
        await asyncio.sleep(0)
        for version, _ in versions:
            history = self.histories[version.key]
            assert version.follows == (history[-1] if history else None)
            history.append(version.origin)
        return [Outcome(status=Status.DONE)] * len(versions)


async def copy_all(ingest, failures):
    copier = VersionCopier(ingest, "bucket", lambda: None)

    async def keys():
        for key in KEYS:
            yield key

    async def copy(key, origin, follows):
        if (key, origin) in failures:
            return failures[key, origin]
        version = NewVersion(key=key, origin=origin, follows=follows, modified_ms=0, is_null=False)
        await copier.store(version, b"")
        return Result.STORED

    async def copy_key(key):
        chain = VersionChain()
        for origin in ORIGINS:
            await chain.append(origin, partial(copy, key, origin))

    await copier.run(keys(), copy_key, batches_max=2)


def test_keys_share_requests_and_only_a_failure_holds_back_newer_versions():
    ingest = Ingest()
    failures = {("k1", b"middle"): Result.FAILED, ("k2", b"middle"): Result.SKIPPED}

    asyncio.run(copy_all(ingest, failures))

    incomplete = {"k1": [b"old"], "k2": [b"old", b"new"]}
    assert ingest.histories == dict.fromkeys(KEYS, ORIGINS) | incomplete
    assert ingest.request_count < 40


def test_run_shares_a_request_and_its_outcomes_end_with_the_first_failure():
    requests = []
    statuses = [Status.UNCHANGED, Status.BAD_DIGEST, Status.OUT_OF_ORDER]

    class Refusing:
        async def store(self, _bucket, versions):
            requests.append([version.follows for version, _ in versions])
            return [Outcome(status=status) for status in statuses]

    copier = VersionCopier(Refusing(), "bucket", lambda: None)
    outcomes = {}

    async def keys():
        yield "k"

    async def copy_key(key):
        fields = {"key": key, "follows": None, "modified_ms": 0, "is_null": False}
        run = [(NewVersion(origin=origin, **fields), b"") for origin in ORIGINS]
        outcomes.update(await copier.store_run(VersionChain(b"present"), run))

    asyncio.run(copier.run(keys(), copy_key, batches_max=2))

    assert requests == [[b"present", b"old", b"middle"]]
    assert {origin: outcome.status for origin, outcome in outcomes.items()} == {
        b"old": Status.UNCHANGED,
        b"middle": Status.BAD_DIGEST,
    }


def test_failed_request_ends_the_run_and_leaves_no_task():
    async def run():
        with pytest.raises(BulkInterrupted):
            await copy_all(Ingest(failing_request=3), {})
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(run())
