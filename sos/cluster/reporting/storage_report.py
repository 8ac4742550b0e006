"""Builds the report on this node's zone and space."""

from copy import replace
from functools import cache

from sos.cluster.local_member import LocalMember
from sos.config.model import Config
from sos.host.memory.memory_budget import memory_bytes
from sos.host.resources import physical_memory_bytes
from sos.host.storage.disk_usage import DiskUsage
from sos.status.capacity_types import BlobDisk, CatalogCache, StorageReport


def own_storage(member: LocalMember, config: Config) -> StorageReport:
    """Return this node's report. It runs twice a second on Raft's event loop."""
    # These are counters, so reading them needs no I/O.
    space = member.store.space()
    journal = member.consensus.journal
    disks = list(member.storage.disk.disks())
    # The gateways check the data directory, which is the first disk. It counts as checked if the
    # test read of any gateway has reached the device.
    results = {gateway.is_disk_unchecked for gateway in member.link.connections} - {None}
    disks[0] = replace(disks[0], is_unchecked=results == {True})
    if config.node.let_disks_sleep:
        times = (gateway.disk_checked_at_ms for gateway in member.link.connections)
        disks[0] = replace(disks[0], checked_at_ms=max(filter(None, times), default=None))
    refusals = filter(None, (gateway.refused_uploads for gateway in member.link.connections))
    return StorageReport(
        zone=config.node.zone,
        is_drive=config.drive is not None,
        allows_shared_disks=config.node.allow_shared_disks,
        disks=[_blob_disk(disk) for disk in disks],
        capacity_bytes=member.storage.disk.capacity_bytes,
        catalog_bytes=space.live_bytes + space.free_bytes,
        journal_bytes=journal.retained_bytes,
        preallocated_bytes=journal.preallocated_bytes + member.store.preallocated_bytes,
        cache=_catalog_cache(member, disks[0], space.live_bytes),
        refused_uploads=max(refusals, key=lambda refused: refused.duration_s, default=None),
        requested_memory_bytes=config.requested_memory_bytes,
    )


def _catalog_cache(member: LocalMember, home: DiskUsage, live_bytes: int) -> CatalogCache:
    usable_bytes, physical_bytes = _memory_at_start()
    rotates = home.volume.is_rotational
    return CatalogCache(
        catalog_live_bytes=live_bytes,
        memory_bytes=usable_bytes,
        has_memory_limit=usable_bytes < physical_bytes,
        has_slow_reads=not member.storage.sync_times.is_fast if rotates is None else rotates,
    )


@cache
def _memory_at_start() -> tuple[int, int]:
    return memory_bytes(), physical_memory_bytes()


def _blob_disk(disk: DiskUsage) -> BlobDisk:
    # A path need not be valid UTF-8, but a message must be.
    return BlobDisk(
        path=disk.path.encode(errors="backslashreplace").decode(),
        state=disk.state.value,
        total_bytes=disk.total_bytes,
        used_bytes=disk.used_bytes,
        free_bytes=disk.free_bytes,
        reserve_bytes=disk.reserve_bytes,
        device=disk.device,
        device_name=disk.volume.device,
        physical_disks=disk.volume.disks,
        has_unknown_disks=disk.volume.has_unknown_disks,
        is_unflagged=disk.is_unflagged,
        checked_at_ms=disk.checked_at_ms,
        is_unchecked=bool(disk.is_unchecked),
        is_stalled=disk.is_stalled,
        error=disk.reason.encode(errors="backslashreplace").decode(),
    )
