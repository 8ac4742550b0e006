"""Makes a single node's directory the first drive of a store.

The only write is that directory's drive record. Before it, the directory is a single node. After
it, the other paths are empty drives of a formed store, which join as any added drive does.
"""

import shutil
from collections.abc import Sequence, Set
from contextlib import closing
from pathlib import Path

from sos.base import failpoints
from sos.base.errors import StartRefused
from sos.base.text.units import format_bytes
from sos.base.timing.clock import SystemClock
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap.identity import DataDirectory, lock_stopped
from sos.cluster.disks.enrolment import check_new_flags, load_record
from sos.cluster.health.local_master_keys import LocalMasterKeys
from sos.cluster.recovery.force_recover import listed_members, open_probed_catalog
from sos.config.master_key import MasterKeys
from sos.config.model import Config
from sos.host.filesystem import lookup
from sos.host.filesystem.files import allocated_bytes
from sos.host.storage.disk import SystemDisk
from sos.host.storage.volumes import existing_parent, volume_of
from sos.net.binding import open_listener
from sos.node.core.startup import check_formed_settings
from sos.node.drives.files import write_record
from sos.node.drives.layout import Layout, Record
from sos.node.drives.settings import drive_addresses
from sos.status.drive_plan import REPLICAS, default_scheme


def grow(config: Config, layout: Layout) -> None:
    """Check the node and the new drives, and then record ``layout``. Raises: StartRefused."""
    failpoints.arm(config.test.failpoints, test_mode=config.test.enabled)
    first, *others = (drive.path for drive in layout.drives)
    assert first == config.node.data
    with closing(lock_stopped(SystemDisk(), first)):
        directory = _load_only_member(first, layout.first_name)
        check_formed_settings(config, directory)
        check_blob_dirs(config, others)
        _check_catalog(config, directory, others)
        for address in drive_addresses(config, len(layout.drives)):
            open_listener(address, purpose="a drive", flag="--listen (SOS_LISTEN)").close()
        try:
            failpoints.hit("grow.checked")
            write_record(Record(index=0, layout=layout), first)
        except OSError as error:
            raise StartRefused(f"{first} cannot become a drive: {error.strerror}") from error
        failpoints.hit("grow.recorded")


def _load_only_member(path: str, name: str) -> DataDirectory:
    disk = SystemDisk()
    directory = DataDirectory.load(disk, path, name=name)
    members = listed_members(disk, path, SystemClock())
    if directory is None or members is None:
        raise StartRefused(f"{path} holds no working node: start it alone first, to see why")
    check_only_member(directory, members)
    return directory


def check_only_member(directory: DataDirectory, members: Set[NodeId]) -> None:
    """Raise StartRefused unless the node is the only member of its cluster."""
    if members != {directory.identity.node}:
        raise StartRefused(
            f"{directory.path} cannot become a drive, because its cluster has other members: give "
            "it a --blob-dir for each new drive instead, or remove the others with "
            "`sos member remove`"
        )


def check_blob_dirs(config: Config, others: Sequence[str]) -> None:
    """Raise StartRefused if a new drive overlaps one of the node's blob directories.

    The node keeps those directories as the first drive, including the ones that no flag names.
    """
    check_new_flags(config.node)
    record = load_record(config.node.data)
    remembered = [disk.path for disk in record.disks] if record else []
    for blob_dir in (*config.node.blob_dirs, *remembered):
        for path in others:
            blob_path = Path(blob_dir).resolve()
            drive_path = Path(path).resolve()
            if blob_path.is_relative_to(drive_path) or drive_path.is_relative_to(blob_path):
                raise StartRefused(f"{path} overlaps --blob-dir {blob_dir}: give another path")


def _check_catalog(config: Config, directory: DataDirectory, others: Sequence[str]) -> None:
    wrapper = MasterKeys.of(config.secrets)
    with closing(open_probed_catalog(directory)) as store:
        if (keys := LocalMasterKeys(wrapper, store)).missing():
            raise StartRefused(keys.describe_missing())
        with store.view() as view:
            blob_bytes = view.counters().blob_bytes
    check_space(directory, blob_bytes, others)


def check_space(directory: DataDirectory, blob_bytes: int, others: Sequence[str]) -> None:
    """Raise StartRefused unless the new drives can take their share. They need not exist yet."""
    files = lookup.glob(Path(directory.part("catalog")), "**/*")
    catalog_bytes = sum(allocated_bytes(file.stat()) for file in files)
    pools = [volume_of(path).pool for path in others]
    rooms = [
        shutil.disk_usage(existing_parent(path)).free // pools.count(pool) - catalog_bytes
        for path, pool in zip(others, pools, strict=True)
    ]
    if lacking := lacking_bytes(blob_bytes, rooms):
        raise StartRefused(
            f"the new drives lack at least {format_bytes(lacking)} for the catalog and their share "
            f"of {format_bytes(blob_bytes)} of objects: give larger drives, or more of them"
        )


def lacking_bytes(blob_bytes: int, rooms: Sequence[int]) -> int:
    """Return how many bytes the new drives lack for their share of the blobs.

    ``rooms`` has the free bytes of each new drive once it holds the catalog. A negative number
    means that even the catalog does not fit.

    The first drive keeps one replica or fragment of each blob, and the new drives must hold the
    others. No drive holds two of the same blob, so its room counts for at most one share.
    """
    share_count = 1
    share_bytes = blob_bytes
    if len(rooms) + 1 >= REPLICAS:
        scheme = default_scheme(len(rooms) + 1)
        share_count = scheme.total - 1
        share_bytes = blob_bytes // scheme.data
    return max(
        share_count * share_bytes - sum(min(room, share_bytes) for room in rooms), -min(rooms), 0
    )
