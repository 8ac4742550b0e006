"""The import scenario of ``bench.py``: time beside the last release, and memory as keys grow.

Both releases' commands write to a new node of this checkout. With a single node, the command has
its largest share of the time. The source for the memory figures is SOS, which is filled fastest.
"""

import asyncio
import compileall
import random
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from _environment import ROOT, say

from benchmarks.backup import Cost, fill, measure_command, new_cluster
from benchmarks.figures import Figures, Options
from sos.base.limits import KIB
from tests.support.cluster import backups
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.s3.load_client import Connection, Credentials
from tests.support.s3.minio import PROGRAM, Store, serve_minio

BUCKET: Final = "objects"


def _import(parent: Path, tree: Path, url: str, keys: Mapping[str, str] | None = None) -> Cost:
    with new_cluster(parent, count=1) as target:
        command = (sys.executable, "-m", "sos", "import", "--from", url)
        admin = backups.admin(target.nodes[0])
        return measure_command(target, *command, *admin, variables=keys, tree=tree)


async def fill_minio(minio: Store, count: int, size_bytes: int) -> None:
    keys = Credentials(access_key=minio.access_key, secret_key=minio.secret_key)

    async def write(numbers: Iterator[int]) -> None:
        connection = Connection("127.0.0.1", minio.port, keys)
        for number in numbers:
            path = f"/{BUCKET}/{number:08d}"
            answer = await connection.request("PUT", path, body=random.randbytes(size_bytes))
            assert answer.status == 200, answer
        connection.close()

    numbers = iter(range(count))
    await asyncio.gather(*(write(numbers) for _ in range(16)))


def _measure_time(figures: Figures, options: Options) -> None:
    """Import small objects from MinIO, where listings have their largest share of the time."""
    directory, count = options.directory, max(50, int(5000 * options.scale))
    (directory / "release").mkdir()
    trees = {"this checkout": ROOT, "last release": checkout(RELEASE_0_9_0, directory / "release")}
    for tree in trees.values():
        compileall.compile_dir(tree / "sos", quiet=1)
    label = f"import of {count:,} x 4 KiB from MinIO"
    say(f"  {label}")
    with serve_minio(directory / "minio") as minio:
        minio.client().create_bucket(Bucket=BUCKET)
        asyncio.run(fill_minio(minio, count, 4 * KIB))
        for run in range(options.runs):
            seconds = {}
            for name in sorted(trees, reverse=run % 2 == 0):
                cost = _import(directory, trees[name], minio.endpoint, minio.variables)
                seconds[name] = cost.seconds
                figures.add(f"{label}: {name}", cost.seconds, "s")
            ratio = seconds["this checkout"] / seconds["last release"]
            figures.add(f"{label}: time over the last release", ratio, "x")


def _measure_memory(figures: Figures, options: Options) -> None:
    """Import one bucket of each size, once."""
    for full_count in (20_000, 200_000):
        count = max(1, int(full_count * options.scale))
        label = f"import of {count:,} keys"
        say(f"  {label}")
        with new_cluster(options.directory, count=1) as source:
            asyncio.run(fill(source, {BUCKET: count}))
            cost = _import(options.directory, ROOT, source.nodes[0].endpoint)
        figures.add(label, cost.seconds, "s")
        figures.add(f"{label}: peak memory of the command", cost.peak_mib, "MiB")


def measure(figures: Figures, options: Options) -> None:
    if PROGRAM.exists():
        _measure_time(figures, options)
    else:
        figures.problems.append(
            "timing the imports needs MinIO: run python3 scripts/clients.py --install"
        )
    _measure_memory(figures, options)
