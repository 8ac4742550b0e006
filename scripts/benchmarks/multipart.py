"""The ``multipart`` scenario of ``bench.py``: boto3's default upload, beside the last release.

boto3 sends up to ten parts of 8 MiB at a time to one node. Over HTTP, each part has a signed
SHA-256 and a CRC32, which the node verifies. The client computes them on the same cores.
"""

import os
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks.figures import Figures, Options
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import MIB
from tests.support.cluster.identity import aws_client
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.releases import RELEASE_0_9_0, checkout

_PART_MIB: Final = 8
_PARTS: Final = 20
_READY_S: Final = 120  # The release has no bytecode yet.


def measure(figures: Figures, options: Options) -> None:
    """Upload one file to each version in turn, on three nodes and then on one."""
    (source := options.directory / "source").mkdir()
    released = checkout(RELEASE_0_9_0, source)
    size_mib = _PART_MIB * max(2, int(_PARTS * options.scale))
    (file := options.directory / "file").write_bytes(os.urandom(size_mib * MIB))
    for count, nodes in ((3, "three nodes"), (1, "one node")):
        with ExitStack() as stack:
            new, old = (
                stack.enter_context(Cluster(options.directory / name, count=count, test_mode=False))
                for name in (f"new{count}", f"old{count}")
            )
            for node in old.nodes:
                node.program = released
            for cluster in (new, old):
                cluster.start(ready_s=_READY_S)
                aws_client(cluster.nodes[0], "s3").create_bucket(Bucket="bench")
                _upload(cluster, file, "warm-up")
            turns = [(nodes, new), (f"{nodes} of 0.9.0", old)]
            for run in range(options.runs):
                for name, cluster in turns:
                    took_s, used_s = _upload(cluster, file, str(run))
                    figures.add(f"{name}: multipart upload", size_mib / took_s, "MiB/s")
                    figures.add(f"{name}: CPU per MiB", 1000 * used_s / size_mib, "ms")
                turns.reverse()


def _upload(cluster: Cluster, file: Path, key: str) -> tuple[float, float]:
    """Return the duration of one upload, and the CPU time of all nodes."""
    client = aws_client(cluster.nodes[0], "s3")
    pids = [pid for node in cluster.nodes for pid in process_tree(node.process.pid)]
    started, before_s = time.monotonic(), cpu_s(pids)
    client.upload_file(str(file), "bench", key)
    return time.monotonic() - started, cpu_s(pids) - before_s
