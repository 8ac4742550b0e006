"""The progress of the reads that precede a cleanup."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

from sos.tools.movers.conversion import evidence
from sos.tools.transfer.meter import Meter


def test_a_copy_counts_as_verified_only_after_it_was_read(monkeypatch):
    meter = Meter()
    progress_during_read = []

    class Store:
        async def find_bucket(self, name):
            return SimpleNamespace(bucket=name)

        async def list_versions(self, bucket):
            yield SimpleNamespace(origin="minio", is_marker=False, size_bytes=1000)

        async def sha256(self, bucket, version):
            progress_during_read.append((meter.done_count, meter.done_bytes))

    monkeypatch.setattr(evidence, "BulkClient", nullcontext)
    monkeypatch.setattr(evidence, "IngestClient", lambda bulk: Store())

    asyncio.run(evidence.read_copies((), ["photos"], meter))

    assert progress_during_read == [(0, 0)]
    assert (meter.done_count, meter.done_bytes) == (1, 1000)
