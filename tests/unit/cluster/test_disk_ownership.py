"""Which data directory may use a blob disk."""

import shutil
from copy import replace

import pytest

from sos.base.timing.clock import SystemIds
from sos.blob.disks.record import DiskRecord, KnownDisk, read_marker, write_marker
from sos.blob.store.layout import prepare_directories
from sos.cluster.disks.lock import DiskLock, is_locked
from sos.cluster.disks.ownership import OWNER_NAME, Owner, Ownership, load_owner, write_owner
from sos.cluster.disks.probe import Claim, probe
from sos.host.storage.disk import SystemDisk
from sos.host.storage.disk_usage import DiskState
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

RECORD = DiskRecord(cluster="ab", node="n1", disks=(KnownDisk(path="/a", disk_id="1"),))
MARKER = RECORD.marker_of(RECORD.disks[0])
OWNER = Owner(token="own", incarnation="first")


def _ownership(data, token, incarnation="first"):
    owner = load_owner(SystemDisk(), str(data), RECORD, incarnation=incarnation, ids=SystemIds())
    return owner.ownership_of(replace(MARKER, owner=token))


def _probe(path, lock):
    claim = Claim(marker=MARKER, owner=OWNER, is_named=True, lock=lock)
    return probe(str(path), claim, is_thorough=True, prepares=True).state


def test_renamed_directory_owns_its_disks_and_a_copied_or_damaged_one_does_not(tmp_path):
    (tmp_path / "old").mkdir()
    write_owner(SystemDisk(), str(tmp_path / "old"), OWNER)
    data = (tmp_path / "old").rename(tmp_path / "new")
    assert _ownership(data, "own") is Ownership.OWNED
    assert _ownership(shutil.copytree(data, tmp_path / "copy"), "own") is Ownership.CLAIMABLE
    (data / OWNER_NAME).write_text("damaged")
    assert _ownership(data, "own") is Ownership.CLAIMABLE


def test_former_owner_may_claim_a_disk_again_only_after_a_rebuild(tmp_path):
    write_owner(SystemDisk(), str(tmp_path), OWNER)
    assert _ownership(tmp_path, "other") is Ownership.TAKEN
    assert _ownership(tmp_path, "other", incarnation="second") is Ownership.CLAIMABLE


def test_lock_keeps_out_a_snapshot_that_has_the_same_token(tmp_path):
    write_marker(str(tmp_path), MARKER)
    lock = DiskLock()
    assert _probe(tmp_path, lock) is DiskState.ACTIVE
    assert _probe(tmp_path, DiskLock()) is DiskState.MISSING
    lock.release()
    assert not is_locked(str(tmp_path))


@needs("tmpfs")
def test_full_disk_without_an_owner_stays_in_service_and_is_claimed_later(tmp_path):
    lock = DiskLock()
    with tmpfs.small_disk(tmp_path, 1 << 20):
        write_marker(str(tmp_path), MARKER)
        prepare_directories(str(tmp_path))
        with pytest.raises(OSError, match="No space"):
            (tmp_path / "filler").write_bytes(bytes(1 << 20))
        assert _probe(tmp_path, lock) is DiskState.ACTIVE
        (tmp_path / "filler").unlink()
        assert _probe(tmp_path, lock) is DiskState.ACTIVE
        assert read_marker(str(tmp_path)).owner == "own"
        lock.release()
