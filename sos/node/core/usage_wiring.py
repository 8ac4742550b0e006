"""Connects the usage records of a core to its clocks, its counters and its data directory."""

from functools import partial

from sos.base.names.node_id import name_of
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.health.disk_latency import MeasuredDisk
from sos.cluster.local_member import Consensus, LocalMember
from sos.cluster.reporting.status import capacity_summary, leader_rows
from sos.cluster.usage.bucket_days import BucketLog
from sos.cluster.usage.bucket_sampler import BucketSampler
from sos.cluster.usage.file import UsageFile
from sos.cluster.usage.recorder import Sources, UsageRecorder
from sos.cluster.usage.records import UsageRecords
from sos.cluster.usage.steps import Space
from sos.config.model import Config
from sos.service.catalog_access.dating_clock import DatingClock


def build_usage_records(consensus: Consensus, clock: Clock) -> UsageRecords:
    """Build records that are dated by the majority's clocks, so that all members' steps match.

    If those clocks are unknown, or are behind the trusted time, records are dated like writes.
    """
    dating_clock = DatingClock(clock, lambda: consensus.trusted_clock.offset_ms)
    clocks = consensus.cluster_clock

    def now_s() -> int:
        dated_ms = dating_clock.wall_ms()
        is_behind = dated_ms > clock.wall_ms()
        if is_behind and not clocks.is_own_clock_off:
            return dated_ms // 1000
        return (clocks.majority_time_ms() or dated_ms) // 1000

    return UsageRecords(now_s)


def build_usage_recorder(
    member: LocalMember, *, config: Config, disk: MeasuredDisk, clock: Clock
) -> UsageRecorder:
    file = UsageFile(
        disk, config.node.data, cluster_id=member.record.cluster_id, node_name=name_of(member.node)
    )
    has_threads = disk.worker("usage", lambda: None) is not None  # A simulated disk has none.
    buckets = BucketSampler(BucketLog(member.usage.buckets), member.store, member.passes_barrier)
    sources = Sources(
        take_traffic=member.link.take_traffic,
        space=partial(_store_space, member),
        running_peers=partial(_running_peers, member),
        applied_index=lambda: member.raft.applied_index,
        is_disk_full=lambda: member.storage.disk.is_full,
        samplers=[buckets.sample],
        stop_samplers=[buckets.sample_at_stop],
    )
    return UsageRecorder(
        member.usage,
        file if has_threads else None,
        sources,
        clock=clock,
        may_disk_sleep=config.node.let_disks_sleep,
    )


def _running_peers(member: LocalMember) -> int:
    """Count the peers that are connected and still report, which a paused one does not."""
    peers = member.raft.members.nodes.intersection(member.connected())
    return sum(member.peers.report(NodeId(peer)) is not None for peer in peers)


def _store_space(member: LocalMember) -> Space | None:
    """Return the figures of the status, or None while they are unknown."""
    if (rows := leader_rows(member)) is None:
        return None
    summary = capacity_summary(member, rows)
    if summary.usable_bytes is None or summary.raw_bytes is None or summary.raw_used_bytes is None:
        return None
    return Space(summary.usable_bytes, summary.raw_bytes, summary.raw_used_bytes)
