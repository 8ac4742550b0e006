"""The ``capacity`` scenario: six nodes with three replicas, then a join, then a loss."""

import os
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import uvloop

from benchmarks.figures import Figures, Options
from benchmarks.resync import KIB, MIB, make_bucket, write_objects
from tests.support.cluster.balancing import (
    is_balanced,
    is_out,
    is_repaired,
    replicas_by_name,
    set_repair_after,
    set_replicas,
)
from tests.support.cluster.membership import join
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import metric

_REPLICAS: Final = 3
_BLOBS: Final = 4000
_BLOB_BYTES: Final = 64 * KIB
_WAIT_S: Final = 300.0


def measure(figures: Figures, options: Options) -> None:
    blob_count = max(50, int(_BLOBS * options.scale))
    for _ in range(options.runs):
        with (
            tempfile.TemporaryDirectory(dir=options.directory) as directory,
            Cluster(Path(directory), count=3, test_mode=False) as cluster,
        ):
            cluster.start()
            set_replicas(cluster.nodes[0], _REPLICAS)
            for name in ("n4", "n5", "n6"):
                join(cluster, name)
            _measure_balance(figures, cluster, blob_count)
            _measure_join(figures, cluster, blob_count)
            _measure_loss(figures, cluster)


def _measure_balance(figures: Figures, cluster: Cluster, blob_count: int) -> None:
    first = cluster.nodes[0]
    uvloop.run(make_bucket(first, "/capacity"))
    uvloop.run(
        write_objects(cluster.nodes, "/capacity/k", size_bytes=_BLOB_BYTES, total=blob_count)
    )
    cluster.wait(lambda: is_repaired(first), "each blob has its replicas", deadline_s=_WAIT_S)
    os.sync()
    fullest = _add_spread(figures, "six nodes", first)
    # Each of three nodes would hold every blob, and the fullest node limits the capacity.
    figures.add("six nodes: usable capacity / that of three", blob_count / fullest, "x")


def _add_spread(figures: Figures, name: str, node: TestNode) -> int:
    """Record the extremes against the mean, and return the replicas of the fullest node."""
    counts = replicas_by_name(node)
    mean = counts.total() / len(counts)
    figures.add(f"{name}: fullest / mean", max(counts.values()) / mean, "x")
    figures.add(f"{name}: emptiest / mean", min(counts.values()) / mean, "x")
    return max(counts.values())


def _measure_join(figures: Figures, cluster: Cluster, blob_count: int) -> None:
    first, pulled = cluster.nodes[0], "sos_resync_pulled_bytes_total"
    before = sum(_read(cluster.nodes, pulled))
    began_s = time.perf_counter()
    join(cluster, "n7")
    figures.add("seventh node: start to balanced", time.perf_counter() - began_s, "s")
    cluster.wait(lambda: is_balanced(first), "the replicas are balanced", deadline_s=_WAIT_S)
    fair_bytes = _REPLICAS * blob_count * _BLOB_BYTES / len(cluster.nodes)
    moved_bytes = sum(_read(cluster.nodes, pulled)) - before
    figures.add("seventh node: moved / its fair share", moved_bytes / fair_bytes, "x")
    _add_spread(figures, "seven nodes", first)


def _measure_loss(figures: Figures, cluster: Cluster) -> None:
    leader = cluster.leader()
    lost = next(node for node in cluster.nodes if node is not leader)
    survivors = [node for node in cluster.nodes if node is not lost]
    sent = "sos_resync_sent_bytes_total"
    sent_before = _read(survivors, sent)
    affected = replicas_by_name(leader)[lost.name]
    set_repair_after(leader, 2)
    lost.kill()
    cluster.wait(lambda: is_out(leader, lost.name), "the node is out", deadline_s=_WAIT_S)
    began_s = time.perf_counter()
    cluster.wait(lambda: is_repaired(leader), "the replicas are restored", deadline_s=_WAIT_S)
    figures.add("lost node: repair time", time.perf_counter() - began_s, "s")
    figures.add("lost node: blobs affected", affected, "")
    sent_bytes = [now - then for now, then in zip(_read(survivors, sent), sent_before, strict=True)]
    for rank, size_bytes in enumerate(sorted(sent_bytes, reverse=True), 1):
        figures.add(f"lost node: sent by survivor {rank}", size_bytes / MIB, "MiB")


def _read(nodes: Sequence[TestNode], name: str) -> list[float]:
    return [metric(node, name) for node in nodes]
