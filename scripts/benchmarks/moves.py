"""The ``moves`` scenario of ``bench.py``: `aws s3 mv` of a large object within one node's bucket.

The time includes the start of the client, which is also measured alone. The client copies ten
parts of 8 MiB at a time, and then deletes the source.
"""

import filecmp
import os
import shutil
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import uvloop
from _environment import ROOT, fail

from benchmarks import lineup
from benchmarks.figures import Figures, Options
from benchmarks.local_store import BUCKET, Layout, LocalStore
from benchmarks.usage import cpu_s
from sos.base.limits import MIB
from tests.support.cluster.releases import RELEASE_0_9_0

_STORES: Final = ("sos", f"commit:{RELEASE_0_9_0}", "minio")
_SIZE_MIB: Final = 1024
_SIZE_MIB_MIN: Final = 16
_TIMEOUT_S: Final = 600.0


def measure(figures: Figures, options: Options) -> None:
    search_path = os.pathsep.join([str(ROOT / ".clients/small/bin"), os.environ["PATH"]])
    if (aws := shutil.which("aws", path=search_path)) is None:
        fail("the scenario moves needs the command aws: run `pip install awscli`")
    size_mib = max(_SIZE_MIB_MIN, int(_SIZE_MIB * options.scale))
    with (file := options.directory / "file").open("wb") as output:
        for _ in range(size_mib):
            output.write(os.urandom(MIB))
    with lineup.running(figures, options, Layout(1), _STORES) as stores:
        uvloop.run(_measure(figures, options.runs, stores, aws, file, size_mib))


async def _measure(
    figures: Figures, runs: int, stores: Sequence[LocalStore], aws: str, file: Path, size_mib: int
) -> None:
    for store in stores:
        await _aws(aws, store, "cp", file, f"s3://{BUCKET}/0")
    for run in range(runs):
        for store in lineup.in_turn(stores, run):
            listing_s = await _aws(aws, store, "ls", f"s3://{BUCKET}/")
            before_s = cpu_s(store.pids())
            took_s = await _aws(
                aws, store, "mv", f"s3://{BUCKET}/{run}", f"s3://{BUCKET}/{run + 1}"
            )
            used_s = cpu_s(store.pids()) - before_s
            values = {"MiB/s": size_mib / took_s, "s": took_s, "CPU s of the store": used_s}
            figures.add_for_store(store.name, f"aws s3 mv of {size_mib:,} MiB", values)
            figures.add_for_store(store.name, "aws s3 ls", {"s": listing_s})
    for store in stores:
        await _aws(aws, store, "cp", f"s3://{BUCKET}/{runs}", moved := file.with_name("moved"))
        if not filecmp.cmp(file, moved, shallow=False):
            figures.problems.append(f"{store.name}: the moved object has other bytes")
        moved.unlink()


async def _aws(aws: str, store: LocalStore, *words: object) -> float:
    """Run `aws s3`, and return its duration."""
    variables = {
        "AWS_ACCESS_KEY_ID": store.keys.access_key,
        "AWS_SECRET_ACCESS_KEY": store.keys.secret_key,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    command = (aws, "--endpoint-url", store.as_store().endpoints[0].name, "s3", *words)
    started_s = time.monotonic()
    await store.run(*command, variables=variables, timeout_s=_TIMEOUT_S)
    return time.monotonic() - started_s
