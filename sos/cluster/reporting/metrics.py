"""The node's Prometheus metrics: those of the core and, collected per scrape, of its gateways."""

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from math import nan
from pathlib import Path
from typing import Any, Final

from sos import __version__
from sos.base.concurrency import SerialTask
from sos.base.reporting.metrics import Metrics, render
from sos.base.reporting.status_warnings import StatusWarning
from sos.base.timing.slowdown import Slowdown
from sos.cluster.local_member import LocalMember
from sos.cluster.monitors.mirrors import MirrorMonitor
from sos.cluster.monitors.webhooks import WebhookMonitor
from sos.cluster.reporting.capacity_metrics import CapacityMetrics
from sos.cluster.reporting.catalog_metrics import (
    BucketMetrics,
    FeedMetrics,
    observe_backups,
    observe_master_keys,
)
from sos.cluster.reporting.drive_metrics import DriveMetrics
from sos.cluster.reporting.status import all_warnings, leader_rows, under_replication
from sos.host.filesystem import files, lookup
from sos.link.protocol import MetricsRequest
from sos.link.server import GatewayConnection
from sos.net.tls import CertificateWarnings
from sos.status.status_types import MemberStatus

_GATEWAY_S_MAX: Final = 1.0  # A slower gateway is left out of the scrape.
_MEASURE_S_MAX: Final = 0.5  # After this time, a scrape uses the previous sizes of directories.
_WAIT_S_MAX: Final = 4.0  # For both together, even when CPU is short. Prometheus waits ten seconds.
_SCRAPE_INTERVAL_S_MIN: Final = 0.1  # A scrape blocks Raft's event loop for up to 15 ms.


class CoreMetrics:
    """Holds the core's metrics, and merges the samples of all gateways into each scrape."""

    def __init__(self, *, slowdown: Slowdown) -> None:
        self._metrics = Metrics()
        self._slowdown = slowdown
        self._lost_gateways = self._metrics.counter(
            "sos_gateways_lost",
            "Gateways that exited while the core was running, dropping their requests",
        )
        self._buckets: BucketMetrics | None = None
        self._capacity: CapacityMetrics | None = None
        self._feeds: FeedMetrics | None = None
        self._webhooks: WebhookMonitor | None = None
        self._mirrors: MirrorMonitor | None = None
        self._drives: DriveMetrics | None = None
        self._directory_bytes: dict[Path, float] = {}
        self._measuring = SerialTask()
        self._count = 0
        self._scraping = asyncio.Lock()
        # The last rendered page, and the number of its scrape.
        self._page = b""
        self._page_scrape = 0
        self._next_s = 0.0
        self._waiting: dict[tuple[int, GatewayConnection], asyncio.Future[list[Any]]] = {}

    def observe(self, member: LocalMember, warnings: Callable[[], list[StatusWarning]]) -> None:
        """Register the member's metrics. ``warnings`` returns the warnings of the process."""
        self._metrics.gauge(
            "sos_warnings",
            "Warnings on this node, excluding failed connections; `sos doctor` lists them",
            lambda: len(all_warnings(member, warnings())),
        )
        self._observe_raft(member)
        self._observe_members(member)
        self._observe_risk(member)
        self._observe_storage(member)
        self._observe_tls(member)
        observe_backups(self._metrics, member.store.view)
        observe_master_keys(self._metrics, member.master_keys)
        self._buckets = BucketMetrics(self._metrics, member.store.view)
        self._webhooks = member.webhooks
        self._webhooks.observe(self._metrics)
        self._mirrors = member.mirrors
        self._mirrors.observe(self._metrics)
        self._capacity = CapacityMetrics(self._metrics, member)
        self._drives = DriveMetrics(self._metrics, member)
        self._feeds = FeedMetrics(self._metrics, member.store.view)
        self._metrics.gauges(
            "sos_build_info",
            "1, labelled with the version",
            ("version",),
            lambda: [((__version__,), 1.0)],
        )

    def observe_certificates(self, certificates: list[CertificateWarnings]) -> None:
        """Register the expiry of the certificates that clients see."""
        self._metrics.gauges(
            "sos_certificate_expiry_timestamp_seconds",
            "Unix time at which the HTTPS certificate of the S3 or admin port expires",
            ("port",),
            lambda: [
                ((certificate.port,), at_s)
                for certificate in certificates
                if (at_s := certificate.expires_at_s())
            ],
        )

    def _observe_tls(self, member: LocalMember) -> None:
        tls = member.consensus.node_tls
        gauge = self._metrics.gauge
        gauge(
            "sos_node_tls_required",
            "1 once the cluster refuses plain connections between nodes",
            lambda: tls.local.state.is_required,
        )
        gauge(
            "sos_cluster_key_rotating",
            "1 during a rotation of the cluster key",
            lambda: tls.status().key_rotation is not None,
        )
        gauge(
            "sos_node_tls_certificate_expiry_timestamp_seconds",
            "Unix time at which --node-tls-cert expires, or 0 with derived certificates",
            lambda: tls.local.certificates.expires_s if tls.local.certificates else 0,
        )

    def _observe_raft(self, member: LocalMember) -> None:
        raft = member.raft
        proposer = member.consensus.proposer
        gauge = self._metrics.gauge
        gauge("sos_raft_term", "Raft term; each election raises it", lambda: raft.term)
        gauge("sos_raft_is_leader", "1 on the leader", lambda: float(raft.is_leader))
        gauge("sos_raft_has_leader", "1 while a leader is known", lambda: member.leader is not None)
        gauge("sos_raft_commit_index", "Committed log index", lambda: raft.commit_index)
        gauge("sos_raft_applied_index", "Applied log index", lambda: raft.applied_index)
        gauge(
            "sos_core_ticks",
            "Raft ticks since the core started",
            lambda: member.consensus.ticker.tick_count,
        )
        gauge(
            "sos_core_tick_lag_seconds",
            "Total delay of Raft ticks",
            lambda: member.consensus.ticker.total_lag_s,
        )
        gauge(
            "sos_core_slowdown_ratio",
            "Factor by which the core stretches its timeouts; above 1 while CPU is short",
            lambda: self._slowdown.cpu.factor,
        )
        gauge("sos_core_queue", "Operations queued for a log entry", lambda: proposer.waiting)
        gauge(
            "sos_core_operations", "Operations put into entries", lambda: proposer.operations_count
        )
        gauge("sos_core_entries", "Entries proposed", lambda: proposer.entries_count)
        barriers = self._metrics.histogram(
            "sos_barrier_seconds",
            "Duration of successful read barriers, including any wait for apply",
        )
        member.consensus.barriers.on_passed = barriers.observe
        commits = self._metrics.histogram(
            "sos_commit_seconds", "Time from proposing an entry to applying it on the leader"
        )
        proposer.on_committed = commits.observe

    def _observe_members(self, member: LocalMember) -> None:
        """Register one gauge per column of the leader's table.

        A partitioned node exports no rows, because it would call every healthy member unreachable.
        """
        cached: tuple[int, list[MemberStatus]] = (-1, [])

        def rows() -> list[MemberStatus]:
            nonlocal cached
            if cached[0] != self._count:  # All columns of one scrape use the same table.
                # A name can have two incarnations but only one series. Sort members after learners,
                # so that the member's row wins.
                ordered = sorted(leader_rows(member) or [], key=lambda row: row.is_listed)
                cached = (self._count, list({row.name: row for row in ordered}.values()))
            return cached[1]

        def samples(read: _Column) -> Iterable[tuple[tuple[str, ...], float]]:
            values = [(row.name, read(row)) for row in rows()]
            return [((name,), float(value)) for name, value in values if value is not None]

        for name, help_text, read in _MEMBER_GAUGES:
            self._metrics.gauges(name, help_text, ("member",), partial(samples, read))

    def _observe_risk(self, member: LocalMember) -> None:
        """Register the under-replication gauges. An unknown value exports no sample."""

        def count(name: str, help_text: str, known: Callable[[], int | None]) -> None:
            def read() -> Iterable[tuple[tuple[str, ...], float]]:
                blobs = known()
                return [] if blobs is None else [((), float(blobs))]

            self._metrics.gauges(name, help_text, (), read)

        count(
            "sos_blobs_at_risk",
            "Blobs with fewer reachable replicas than a write quorum",
            lambda: under_replication(member).blobs_at_risk,
        )
        count(
            "sos_unreachable_blobs",
            "Blobs with no reachable replica",
            lambda: under_replication(member).unreachable_blobs,
        )
        count(
            "sos_damaged_blobs",
            "Blobs with no intact replica on any member",
            lambda: member.replication.scrubs.damaged_blobs,
        )

    def _observe_storage(self, member: LocalMember) -> None:
        gauge = self._metrics.gauge
        disk = member.storage.disk

        def counter_of(field: str) -> Callable[[], float]:
            def read() -> float:
                with member.store.view() as view:
                    return float(getattr(view.counters(), field))

            return read

        gauge("sos_disk_free_bytes", "Free bytes of the data disk", lambda: disk.free_bytes)
        gauge("sos_disk_total_bytes", "Size of the data disk", lambda: disk.total_bytes)
        gauge("sos_disk_low", "1 if free space is below the reserve", lambda: disk.is_low)
        gauge(
            "sos_uploads_lack_space",
            "1 if this node has refused uploads for lack of space, until space is freed",
            lambda: any(
                gateway.refused_uploads and gateway.refused_uploads.lacks_space
                for gateway in member.link.connections
            ),
        )
        gauge(
            "sos_disk_full",
            "1 if there is no space for log entries",
            lambda: disk.is_full,
        )
        syncs = self._metrics.histogram(
            "sos_journal_sync_seconds", "Duration of journal and vote syncs"
        )
        member.storage.sync_times.observe = syncs.observe
        gauge(
            "sos_journal_last_sync_seconds",
            "Duration of the last journal or vote sync",
            lambda: member.storage.sync_times.last_s,
        )
        gauge("sos_catalog_buckets", "Number of buckets", counter_of("bucket_count"))
        gauge("sos_catalog_objects", "Number of objects", counter_of("object_count"))
        gauge("sos_catalog_object_bytes", "Bytes of all objects", counter_of("size_bytes"))
        gauge("sos_catalog_blobs", "Blobs that objects refer to", counter_of("blob_count"))
        gauge(
            "sos_catalog_file_bytes",
            "Bytes of the catalog's file",
            self._size_of(member.data / "catalog"),
        )
        gauge(
            "sos_journal_file_bytes",
            "Bytes of the journal's files",
            self._size_of(member.data / "journal"),
        )

    def _size_of(self, directory: Path) -> Callable[[], float]:
        self._directory_bytes[directory] = nan
        return lambda: self._directory_bytes[directory]

    async def _measure_directories(self) -> None:
        for directory in self._directory_bytes:
            self._directory_bytes[directory] = await asyncio.to_thread(directory_bytes, directory)

    async def scrape(self, gateways: Iterable[GatewayConnection]) -> bytes:
        """Return the node's metrics in the Prometheus text format, collected after this call began.

        Concurrent callers share one page. ``gateways`` is iterated only when the scrape starts, so
        pass a live collection.
        """
        loop = asyncio.get_running_loop()
        asked_after = self._count
        async with self._scraping:
            if self._page_scrape <= asked_after:
                await asyncio.sleep(self._next_s - loop.time())
                self._page = await self._scrape(gateways)
                self._page_scrape = self._count
                self._next_s = loop.time() + _SCRAPE_INTERVAL_S_MIN
            return self._page

    async def _scrape(self, gateways: Iterable[GatewayConnection]) -> bytes:
        self._count += 1
        scrape = self._count
        loop = asyncio.get_running_loop()
        asked: dict[GatewayConnection, asyncio.Future[list[Any]]] = {}
        for gateway in gateways:
            asked[gateway] = self._waiting[scrape, gateway] = loop.create_future()
            gateway.send(MetricsRequest(scrape))
        self._measuring.request(self._measure_directories)
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_S_MAX):
                await self._wait_for_samples(asked.values())
        storage = (self._buckets, self._capacity, self._drives)
        for group in (*storage, self._feeds, self._webhooks, self._mirrors):
            if group is not None:
                group.refresh()
        processes = {"core": self._metrics.samples()}
        for gateway, answer in asked.items():
            self._waiting.pop((scrape, gateway), None)
            if answer.done() and not answer.cancelled():
                processes[f"gateway-{gateway.gateway}"] = answer.result()
        return render(processes)

    async def _wait_for_samples(self, answers: Collection[asyncio.Future[list[Any]]]) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._measuring.wait(), self._slowdown.stretched(_MEASURE_S_MAX))
        if answers:
            await asyncio.wait(answers, timeout=self._slowdown.stretched(_GATEWAY_S_MAX))

    def answer(self, gateway: GatewayConnection, scrape: int, samples: list[Any]) -> None:
        """Accept a gateway's samples for a scrape."""
        waiting = self._waiting.pop((scrape, gateway), None)
        if waiting is not None and not waiting.done():
            waiting.set_result(samples)

    def forget(self, gateway: GatewayConnection) -> None:
        """Count a lost gateway, and stop waiting for its samples."""
        self._lost_gateways.add()
        for key in [key for key in self._waiting if key[1] is gateway]:
            self._waiting.pop(key).cancel()


def _resync_blobs_left(row: MemberStatus) -> int | None:
    """Estimate how many blobs a resync has left.

    Unlike ``blobs_missing``, this is also known during a comparison.
    """
    if row.resync is None or _snapshot_bytes_left(row) is not None:
        return None
    return row.resync.blobs_total - row.resync.blobs_done


def _resync_bytes_left(row: MemberStatus) -> int | None:
    if row.resync is None or _snapshot_bytes_left(row) is not None:
        return None
    return row.resync.bytes_total - row.resync.bytes_done


def _snapshot_bytes_left(row: MemberStatus) -> int | None:
    download = row.catalog_copy
    if download is None or not download.bytes_total:
        return None
    return download.bytes_total - download.bytes_done


_Column = Callable[[MemberStatus], float | None]
# The name, help text and value of each per-member gauge. A value of None exports no sample. The
# disk flags are False for a member that has not reported, so they depend on ``free_bytes``.
_MEMBER_GAUGES: Final[tuple[tuple[str, str, _Column], ...]] = (
    (
        "sos_member_reachable",
        "1 if the leader is connected to the member, and its disk responds",
        lambda r: r.reachable,
    ),
    (
        "sos_member_in_sync",
        "1 if the member has its log, replicas and fragments",
        lambda r: r.in_sync,
    ),
    ("sos_member_applied_index", "Log index that the member applied", lambda r: r.applied_index),
    ("sos_member_blobs_owed", "Replicas that the member is missing", lambda r: r.blobs_missing),
    ("sos_member_bytes_owed", "Bytes of the member's missing replicas", lambda r: r.bytes_missing),
    ("sos_member_resync_blobs_left", "Estimated blobs left in the resync", _resync_blobs_left),
    ("sos_member_resync_bytes_left", "Estimated bytes left in the resync", _resync_bytes_left),
    ("sos_member_catalog_bytes_left", "Bytes left in the snapshot download", _snapshot_bytes_left),
    ("sos_member_eta_seconds", "Time left in the snapshot download or resync", lambda r: r.eta_s),
    (
        "sos_member_disk_low",
        "1 if the member's free space is below its reserve",
        lambda r: None if r.free_bytes is None else r.disk_low,
    ),
    (
        "sos_member_disk_full",
        "1 if the member has no space for log entries",
        lambda r: None if r.free_bytes is None else r.disk_full,
    ),
    ("sos_member_disk_free_bytes", "Free bytes on the member's data disk", lambda r: r.free_bytes),
    ("sos_member_voter", "1 for a voter, 0 for a storage node or a learner", lambda r: r.voter),
    ("sos_member_replica_bytes", "Bytes of the member's replicas", lambda r: r.replica_bytes),
    (
        "sos_member_capacity_bytes",
        "Size of the member's blob disks",
        lambda r: None if r.storage is None else r.storage.capacity_bytes,
    ),
    (
        "sos_member_balance_ratio",
        "The member's replica bytes over its share by capacity",
        lambda r: r.balance,
    ),
)


def directory_bytes(directory: Path) -> float:
    """Return the disk usage of the files under ``directory``, or NaN if they cannot be listed."""
    total = 0
    try:
        for path in lookup.glob(directory, "**/*"):
            with suppress(FileNotFoundError):
                total += files.allocated_bytes(path.stat())
    except OSError:  # File descriptors may be exhausted. The other metrics are then needed most.
        return nan
    return float(total)
