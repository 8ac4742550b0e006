"""The ``mirror`` scenario of ``bench.py``: lag, the first copy, a round's cost, and idle writes.

Each site is one node. A proxy in this process adds 100 ms to each round trip to the source, for
the mirror and for rclone alike. It models neither TCP's handshake and slow start nor packet loss.
"""

import json
import os
import random
import statistics
import time
from base64 import b64encode
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from _environment import say

from benchmarks.backup import measure_command, new_cluster, rclone_remote
from benchmarks.figures import Figures, Options
from benchmarks.fill import fill, key_of
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB, MIB
from sos.base.text.units import format_bytes
from tests.support.cluster import backups
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import ROOT, request
from tests.support.faults.site_link import SiteLink
from tests.support.s3.minio import PROGRAM

_ROUND_TRIP_S: Final = 0.1
_WRITES_PER_S: Final = 100
_LAG_S: Final = 30
_IDLE_S: Final = 120
_COPIES: Final = ((2000, 4 * KIB), (500, 256 * KIB), (16, 16 * MIB), (1, 256 * MIB))
_SIZES: Final = (100_000, 1_000_000)
_CHANGES: Final = (100, 1000, 10_000)
_TRANSACTION_KEYS: Final = 100
_CONNECTIONS: Final = 16
_POLL_S: Final = 0.05
_QUIET_S: Final = 0.7
_DEADLINE_S: Final = 300
_RCLONE: Final = PROGRAM.with_name("rclone")
# The defaults, four transfers and a HEAD request for each object, would be an easier baseline.
_RCLONE_FLAGS: Final = ("--transfers=32", "--checkers=32", "--checksum", "--use-server-modtime")


class _Sites:
    """A source, a target that reaches it at ``url``, and the bucket that is being measured."""

    def __init__(self, source: Cluster, target: Cluster, url: str) -> None:
        self.clusters = {"source": source, "target": target}
        self.source, self.target, self.url = source.nodes[0], target.nodes[0], url
        self.bucket = ""

    def new_bucket(self) -> None:
        self.bucket = f"bench-{time.monotonic_ns()}"
        self.send("PUT", f"/{self.bucket}")

    def send(self, method: str, path: str, query: str = "", body: bytes = b"") -> None:
        reply = request(self.source, method, path, query=query, body=body, timeout_s=_DEADLINE_S)
        assert reply.status == 200, reply

    def mirror(self, command: str, *flags: str) -> None:
        backups.succeed("mirror", command, self.bucket, *flags, *backups.admin(self.target))

    def start_mirror(self) -> None:
        self.new_bucket()
        self.send("PUT", f"/{self.bucket}/{key_of(0)}")
        self.mirror("create", "--from", self.url)
        self.mirror("wait")

    def wait_visible(self, key: str) -> None:
        """Wait until the target has the key, and therefore all earlier writes."""
        end = time.monotonic() + _DEADLINE_S
        while request(self.target, "HEAD", f"/{self.bucket}/{key}").status != 200:
            assert time.monotonic() < end, f"{key} did not reach the target"
            time.sleep(_POLL_S)

    def settle(self) -> None:
        """Wait until the cleanup after earlier rounds has ended."""
        before = None
        while before != (now := (_log_index(self.source), _log_index(self.target))):
            before = now
            time.sleep(_QUIET_S)

    def used_cpu_s(self) -> float:
        processes = [node.process for node in (self.source, self.target)]
        return sum(cpu_s(process_tree(process.pid)) for process in processes if process)


@contextmanager
def _new_sites(parent: Path) -> Iterator[_Sites]:
    with (
        new_cluster(parent, count=1) as source,
        SiteLink([source.nodes[0].s3_port]) as link,
        new_cluster(parent, count=1) as target,
    ):
        link.delay_s = _ROUND_TRIP_S / 2
        yield _Sites(source, target, link.url)


def measure(figures: Figures, options: Options) -> None:
    """The mirror of the lag measurement then stays idle while other nodes are measured."""
    with _new_sites(options.directory) as sites:
        _measure_lag(figures, options, sites)
        if _RCLONE.exists():
            for run in range(options.runs):
                _measure_first_copies(figures, options, is_rclone_first=run % 2 == 1)
        else:
            figures.problems.append(
                "the mirror's first copy needs rclone: run python3 scripts/clients.py --install"
            )
        sites.settle()
        nodes = {"source": sites.source, "target": sites.target}
        start, before = time.monotonic(), {name: _log_index(nodes[name]) for name in nodes}
        for size in _SIZES:
            _measure_rounds(figures, options, max(2, int(size * options.scale)))
        time.sleep(max(0, start + _IDLE_S * options.scale - time.monotonic()))
        figures.add("idle: duration", time.monotonic() - start, "s")
        for name, node in nodes.items():
            figures.add(f"idle: all log entries of the {name}", _log_index(node) - before[name], "")


def _log_index(node: TestNode) -> int:
    status = node.status()
    assert status is not None
    return int(status["applied_index"])


def _measure_lag(figures: Figures, options: Options, sites: _Sites) -> None:
    """Time every tenth write from its acknowledgement until the target serves it."""
    say("  lag")
    count = int(_WRITES_PER_S * max(2, _LAG_S * options.scale))
    with ThreadPoolExecutor(_CONNECTIONS) as threads:
        sites.start_mirror()
        start = time.monotonic()

        def write(number: int) -> float:
            time.sleep(max(0, start + number / _WRITES_PER_S - time.monotonic()))
            sites.send("PUT", f"/{sites.bucket}/new-{number}", body=os.urandom(4 * KIB))
            return time.monotonic()

        writes, lags_s = [threads.submit(write, number) for number in range(count)], []
        for number in range(0, count, 10):
            acknowledged = writes[number].result()
            sites.wait_visible(f"new-{number}")
            lags_s.append(time.monotonic() - acknowledged)
        duration_s = max(one.result() for one in writes) - start
    figures.add("lag: writes of 4 KiB", count / duration_s, "/s")
    figures.add("lag: median", statistics.median(lags_s), "s")
    figures.add("lag: maximum", max(lags_s), "s")


def _measure_first_copies(figures: Figures, options: Options, *, is_rclone_first: bool) -> None:
    copiers = {"mirror": _copy_with_mirror, "rclone sync": _copy_with_rclone}
    with _new_sites(options.directory) as sites:
        sites.start_mirror()  # The first mirror raises the feature level and loads modules.
        for full_count, full_bytes in _COPIES:
            count = max(1, int(full_count * options.scale))
            size_bytes = full_bytes if full_count > 1 else int(full_bytes * options.scale)
            label = f"first copy of {count:,} x {format_bytes(size_bytes)}"
            say(f"  {label}")
            _upload(sites, count, size_bytes)
            seconds = {}
            for name in sorted(copiers, reverse=is_rclone_first):
                sites.settle()
                seconds[name] = copiers[name](sites)
                figures.add(f"{label}: {name}", seconds[name], "s")
            ratio = seconds["rclone sync"] / seconds["mirror"]
            figures.add(f"{label}: speed over rclone", ratio, "x")


def _upload(sites: _Sites, count: int, size_bytes: int) -> None:
    def put(number: int) -> None:
        sites.send("PUT", f"/{sites.bucket}/{key_of(number)}", body=os.urandom(size_bytes))

    sites.new_bucket()
    with ThreadPoolExecutor(_CONNECTIONS) as threads:
        list(threads.map(put, range(count)))


def _copy_with_mirror(sites: _Sites) -> float:
    os.sync()
    start = time.perf_counter()
    sites.mirror("create", "--from", sites.url)
    sites.wait_visible(key_of(0))
    seconds = time.perf_counter() - start
    sites.mirror("verify")
    return seconds


def _copy_with_rclone(sites: _Sites) -> float:
    variables: dict[str, str] = {}
    for remote, url in (("source", sites.url), ("target", sites.target.endpoint)):
        variables |= rclone_remote(remote, "Other", url, ROOT.access_key, ROOT.secret_key)
    command = (
        _RCLONE,
        "sync",
        *_RCLONE_FLAGS,
        f"source:{sites.bucket}",
        f"target:{sites.bucket}-copy",
    )
    return measure_command(sites.clusters["target"], *command, variables=variables).seconds


def _measure_rounds(figures: Figures, options: Options, size: int) -> None:
    """Fill both catalogs directly with the same empty objects, and overwrite random keys."""
    say(f"  rounds with {size:,} objects")
    with _new_sites(options.directory) as sites:
        sites.start_mirror()
        sites.mirror("pause")
        for cluster in sites.clusters.values():
            assert cluster.stop_node(cluster.nodes[0], deadline_s=_DEADLINE_S) == 0
            fill(cluster.nodes[0].data / "catalog", sites.bucket, size)
            cluster.start(ready_s=_DEADLINE_S)
        _time_round(sites, [])  # The first round loads the mirror's modules.
        for changes in (one for one in _CHANGES * options.runs if one <= size // 10):
            keys = [key_of(number) for number in random.sample(range(size), changes)]
            for kind, seconds in zip(("wall", "CPU"), _time_round(sites, keys), strict=True):
                figures.add(f"{size:,}: round of {changes:,} changes: {kind}", seconds, "s")


def _time_round(sites: _Sites, keys: Sequence[str]) -> tuple[float, float]:
    """Write to the source of a paused mirror. Return the wall and CPU time of its next round."""
    for first in range(0, len(keys), _TRANSACTION_KEYS):
        puts = [
            {"op": "put", "key": key, "data": b64encode(os.urandom(256)).decode()}
            for key in keys[first : first + _TRANSACTION_KEYS]
        ]
        body = json.dumps({"operations": puts}).encode()
        sites.send("POST", f"/{sites.bucket}", "sos-transaction=", body)
    marker = f"marker-{time.monotonic_ns()}"
    sites.send("PUT", f"/{sites.bucket}/{marker}")
    sites.settle()
    before_s, start = sites.used_cpu_s(), time.perf_counter()
    sites.mirror("resume")
    sites.wait_visible(marker)
    cost = time.perf_counter() - start, sites.used_cpu_s() - before_s
    sites.mirror("pause")
    return cost
