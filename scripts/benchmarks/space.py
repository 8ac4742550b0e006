"""The ``space`` scenario: the disk space of small objects, and what remains after their deletion.

A single node stores 4 KiB objects, deletes them, and runs `sos compact`. Sizes are allocated
blocks, as `du` counts them.
"""

import asyncio
import os
import time
from pathlib import Path
from typing import Final

import uvloop

from benchmarks.figures import Figures, Options
from sos.base.limits import MIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import BUCKET, make_bucket
from tests.support.cluster.operator import run_json
from tests.support.s3.load_client import Connection, Credentials

_OBJECTS: Final = 20_000
_CONNECTIONS: Final = 16
_REPORT_S: Final = 1.5  # A node reports its space twice a second.
_BODY: Final = os.urandom(4096)
_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)


def measure(figures: Figures, options: Options) -> None:
    count = max(1, int(_OBJECTS * options.scale))
    for run in range(options.runs):
        _run_round(figures, options.directory / str(run), count)


def _run_round(figures: Figures, directory: Path, count: int) -> None:
    with Cluster(directory, count=1, test_mode=False) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        make_bucket(node)
        empty_bytes, _ = _record(figures, "new", node)

        uvloop.run(_request_all(node, "PUT", count, _BODY))
        full_bytes, journal_bytes = _record(figures, f"{count:,} objects", node)
        figures.add("4 KiB object: catalog", (full_bytes - empty_bytes) / count, "bytes")
        figures.add("4 KiB object: journal, while retained", journal_bytes / count, "bytes")

        uvloop.run(_request_all(node, "DELETE", count, b""))
        _record(figures, "all deleted", node)

        run_json(node, "compact")
        cluster.wait(
            lambda: len(list(node.data.glob("catalog/*/data.mdb"))) == 1, "the old catalog is gone"
        )
        _record(figures, "compacted", node)


async def _request_all(node: TestNode, method: str, count: int, body: bytes) -> None:
    numbers = iter(range(count))

    async def repeat() -> None:
        connection = Connection(node.host, node.s3_port, _KEYS)
        for number in numbers:
            response = await connection.request(method, f"/{BUCKET}/{number:08}", body=body)
            assert response.status in (200, 204), response
        connection.close()

    await asyncio.gather(*(repeat() for _ in range(_CONNECTIONS)))


def _record(figures: Figures, stage: str, node: TestNode) -> tuple[int, int]:
    """Record the node's space. Return the bytes besides journal and reserves, and the journal's."""
    usage = _reported_space(node)
    total_bytes = sum(path.lstat().st_blocks * 512 for path in node.data.rglob("*"))
    other_bytes = total_bytes - usage["journal_bytes"] - usage["preallocated_bytes"]
    for name, size_bytes in (
        ("data directory", total_bytes),
        ("retained journal", usage["journal_bytes"]),
        ("preallocated reserves", usage["preallocated_bytes"]),
        ("everything else", other_bytes),
    ):
        figures.add(f"{stage}: {name}", size_bytes / MIB, "MiB")
    return other_bytes, usage["journal_bytes"]


def _reported_space(node: TestNode) -> dict[str, int]:
    """Return the node's space as `sos status` shows it, once that includes the last request."""
    time.sleep(_REPORT_S)
    status = node.status()
    assert status is not None
    usage: dict[str, int] = status["members"][0]["storage"]
    return usage
