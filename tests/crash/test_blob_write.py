"""Kills a blob write at every failpoint, and checks the states that a power loss leaves."""

import asyncio
import errno
import os
import random
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption, DiskFull, FatalStop
from sos.base.limits import MIB
from sos.blob.rate_limit import unthrottled
from sos.blob.store.batch import SmallBlob
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import BEGUN, TEMPORARY, blob_path
from sos.catalog.schema.model import BlobId
from tests.support.faults.points import armed
from tests.support.faults.simdisk import ANY_CHANGE, SimDisk

BLOB = BlobId(bytes(15) + b"\x07")
OLD = BlobId(bytes(15) + b"\x08")

_WRITER = """
import asyncio, sys
from sos.base import failpoints
from sos.blob.store.files import BlobFiles
from sos.blob.rate_limit import unthrottled
from sos.catalog.schema.model import BlobId

async def main() -> None:
    failpoints.arm(sys.argv[2], test_mode=True)
    files = BlobFiles(sys.argv[1], on_fatal=print, reserve_bytes=0)
    async with files.create(BlobId(bytes(15) + b"\\x07")) as sink:
        for number in range(int(sys.argv[3])):
            await sink.write(bytes([number]) * 300_000)
        await sink.commit()
    print("stored", flush=True)
    assert await files.drop(BlobId(bytes(15) + b"\\x07"))
    print("dropped", flush=True)

asyncio.run(main())
"""


def _content(pieces: int) -> bytes:
    return b"".join(bytes([number]) * 300_000 for number in range(pieces))


async def _read(files: BlobFiles, blob_id: BlobId) -> bytes | None:
    try:
        async with await files.open(blob_id) as file:
            return b"".join([bytes(view) async for view in file.read(0, file.size_bytes)])
    except FileNotFoundError:
        return None


@pytest.mark.parametrize("pieces", [1, 8])
@pytest.mark.parametrize(
    ("point", "is_complete"),
    [
        ("put.spool.created", False),
        ("put.spool.written", False),
        ("put.spool.synced", False),
        ("put.blob.renamed", True),
        ("put.blob.dirsynced", True),
        ("gc.before_unlink", True),
    ],
)
def test_killed_at_every_failpoint(
    tmp_path: Path, point: str, is_complete: bool, pieces: int
) -> None:
    """P1, P14: after SIGKILL the blob is complete or absent, and start-up removes partial files."""
    prepare_directories(str(tmp_path))

    killed = subprocess.run(
        [sys.executable, "-c", _WRITER, str(tmp_path), armed(f"{point}=kill"), str(pieces)],
        stdout=subprocess.PIPE,
        timeout=60,
        check=False,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
    )
    files = BlobFiles(str(tmp_path), on_fatal=lambda _: None, reserve_bytes=0)
    leftovers = asyncio.run(files.remove_leftovers())
    content = asyncio.run(_read(files, BLOB))
    files.close()

    assert killed.returncode == -signal.SIGKILL
    assert (b"stored" in killed.stdout) == (point == "gc.before_unlink")
    assert leftovers == (0 if is_complete else 1)
    assert content == (_content(pieces) if is_complete else None)
    assert list((tmp_path / TEMPORARY).iterdir()) == []


@pytest.mark.parametrize("pieces", [1, 8])
def test_no_leftovers_without_a_kill(tmp_path: Path, pieces: int) -> None:
    """Control for the test above: without a kill, the writer stores and drops the blob."""
    prepare_directories(str(tmp_path))
    done = subprocess.run(
        [sys.executable, "-c", _WRITER, str(tmp_path), "", str(pieces)],
        stdout=subprocess.PIPE,
        timeout=60,
        check=True,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
    )
    assert done.stdout.split() == [b"stored", b"dropped"]


def _simulated() -> SimDisk:
    disk = SimDisk()
    disk.mkdir("/blobs")
    disk.fsync_directory("/")
    prepare_directories("/blobs", disk)
    return disk


def _files(disk: SimDisk) -> BlobFiles:
    return BlobFiles("/blobs", on_fatal=lambda _: None, disk=disk, reserve_bytes=0, threads=1)


async def _store(files: BlobFiles, blob_id: BlobId, content: bytes) -> None:
    async with files.create(blob_id) as sink:
        for start in range(0, len(content), 200_000):
            await sink.write(content[start : start + 200_000])
        await sink.commit()


@pytest.mark.parametrize("seed", range(15))
def test_power_loss_after_commit(seed: int) -> None:
    """P1: a committed blob survives a power loss that drops or tears any unsynced data."""
    rng = random.Random(seed)
    content = rng.randbytes(rng.choice([100, 700_000, 2 * MIB + 3]))
    disk = _simulated()
    asyncio.run(_store(_files(disk), BLOB, content))

    disk.power_loss(rng)

    try:
        found = asyncio.run(_read(_files(disk), BLOB))
    except Corruption as damage:
        raise AssertionError("an acknowledged blob is corrupt after a power loss") from damage
    assert found == content


def _batch(rng: random.Random) -> list[SmallBlob]:
    blobs = []
    for number in range(1, 9):  # Two blobs share each directory.
        data = rng.randbytes(rng.choice([20_000, 90_000]))
        blob_id = BlobId(bytes(14) + bytes((number, number // 2)))
        blobs.append(SmallBlob(blob_id=blob_id, data=data, crc=crc64nvme(data)))
    return blobs


@pytest.mark.parametrize("seed", range(10))
def test_power_loss_after_a_batch(seed: int) -> None:
    """P1, P12: every small blob that a resync stored in a batch survives a power loss."""
    rng = random.Random(seed)
    blobs, disk = _batch(rng), _simulated()
    asyncio.run(_files(disk).store_small(blobs))

    disk.power_loss(rng)

    after = _files(disk)
    assert [asyncio.run(_read(after, blob.blob_id)) for blob in blobs] == [b.data for b in blobs]


@pytest.mark.parametrize("seed", range(10))
def test_power_loss_during_a_batch(seed: int) -> None:
    """P7: after an interrupted batch, each blob is complete, absent or detected as corrupt."""
    rng = random.Random(seed)
    blobs, disk = _batch(rng), _simulated()
    files, left = _files(disk), rng.randrange(70)

    def count_down() -> None:
        nonlocal left
        left -= 1
        if left < 0:
            raise DiskFull(errno.ENOSPC, "simulated")

    disk.on_change = count_down
    with suppress(DiskFull):
        asyncio.run(files.store_small(blobs))
    disk.on_change = None
    disk.power_loss(rng)
    after = _files(disk)

    for blob in blobs:
        with suppress(Corruption):
            assert asyncio.run(_read(after, blob.blob_id)) in (None, blob.data)


@pytest.mark.parametrize("kind", ["enospc", "eio"])
def test_power_loss_after_a_group_commit(kind: str) -> None:
    """P1, P12: whichever call of a group fails, each acknowledged blob survives a power loss."""

    async def commit(files: BlobFiles, blobs: list[SmallBlob]) -> list[BaseException | None]:
        return await asyncio.gather(*map(files.commit_small, blobs), return_exceptions=True)

    for call in range(1, 21):
        rng = random.Random(call)
        blobs, disk = _batch(rng)[:4], _simulated()
        files = _files(disk)
        fault = disk.fail(ANY_CHANGE, call, kind)
        errors = asyncio.run(commit(files, blobs))
        fault_hits = fault.hits
        if not fault_hits:
            with suppress(OSError):  # Use up the fault, so that it cannot hit the restart.
                disk.mkdir("/unused")
        disk.power_loss(rng)

        after = _files(disk)
        for blob, error in zip(blobs, errors, strict=True):
            assert error is None or isinstance(error, FatalStop)
            found = None
            with suppress(Corruption):
                found = asyncio.run(_read(after, blob.blob_id))
            assert found == blob.data or (error and found is None), "P1: a blob is lost or wrong"
    assert not fault_hits, "the loop must cover every call"


@pytest.mark.parametrize("is_batched", [False, True])
def test_another_writers_failed_directory_sync_fails_the_write(is_batched: bool) -> None:
    """P12: another writer's failed sync may have lost this name, yet the next sync succeeds."""
    disk, path = _simulated(), blob_path("/blobs", BLOB)
    files = _files(disk)

    def concurrent_writer() -> None:
        if disk.exists(path):
            disk.on_change = None
            disk.fail("fsync_directory", 1, "eio")
            with suppress(FatalStop):
                disk.fsync_directory(os.path.dirname(path))

    disk.on_change = concurrent_writer
    batch = [SmallBlob(blob_id=BLOB, data=b"x", crc=crc64nvme(b"x"))]

    with pytest.raises(FatalStop):
        asyncio.run(files.store_small(batch) if is_batched else _store(files, BLOB, b"x"))


@pytest.mark.parametrize("sync", ["file", "directory"])
def test_power_loss_control(sync: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Control (M5, M6): without the sync of the file or its directory, blobs are lost."""
    lost = 0
    for seed in range(20):
        rng = random.Random(seed)
        content = rng.randbytes(5000)
        disk = _simulated()
        files = _files(disk)
        with monkeypatch.context() as patch:
            if sync == "directory":
                patch.setattr(disk, "fsync_directory", lambda path: None)
            else:
                file_type = type(disk.create("/blobs/probe"))
                patch.setattr(file_type, "fsync", lambda self: None)
            asyncio.run(_store(files, BLOB, content))
        disk.power_loss(rng)
        try:
            lost += asyncio.run(_read(_files(disk), BLOB)) != content
        except Corruption:
            lost += 1
    assert lost > 0


@pytest.mark.parametrize("seed", range(15))
def test_power_loss_at_any_call(seed: int) -> None:
    """P1, P7: a power loss during a write never yields wrong bytes or harms an older blob."""
    rng = random.Random(seed)
    old, new = rng.randbytes(3000), rng.randbytes(1_500_000)
    disk = _simulated()
    asyncio.run(_store(_files(disk), OLD, old))
    files = _files(disk)

    async def write_half() -> None:
        sink = files.create(BLOB)
        await sink.write(new)
        if rng.random() < 0.5:
            await sink.commit()

    asyncio.run(write_half())
    disk.power_loss(rng)
    after = _files(disk)
    try:
        found = asyncio.run(_read(after, BLOB))
    except Corruption:
        found = None

    assert found in (None, new)
    assert asyncio.run(_read(after, OLD)) == old


def test_replica_intact_only_in_the_page_cache_is_quarantined() -> None:
    """P7: a replica that is corrupt on disk is quarantined even if the page cache is intact.

    A resync bypasses the page cache, so the node would otherwise stay listed as a location that
    cannot serve the blob.
    """
    disk = _simulated()
    files = _files(disk)
    asyncio.run(_store(files, BLOB, bytes(2 * MIB)))
    inode = disk.names[blob_path("/blobs", BLOB)]
    assert not isinstance(inode, str)
    inode.durable[MIB] ^= 1

    assert asyncio.run(files.quarantine(BLOB))


def test_resync_syncs_each_block_as_it_writes() -> None:
    """A resync syncs as it writes, so its dirty pages do not slow down other writers' syncs."""
    disk, block = _simulated(), random.Random(1).randbytes(MIB)

    async def begin() -> None:
        sink = _files(disk).create(BLOB, is_resync=True)
        await sink.write(block)
        await sink.abort(keeps=True)

    asyncio.run(begin())

    (inode,) = (inode for path, inode in disk.names.items() if BLOB.hex() in path)
    assert not isinstance(inode, str)
    assert crc64nvme(inode.durable) == crc64nvme(block)


def test_disk_bound_resync_skips_intermediate_syncs(monkeypatch) -> None:
    """Intermediate syncs would limit a resync on a slow disk. Here all blocks arrive at once."""
    disk = _simulated()
    files = _files(disk)
    create = disk.create
    is_writer_waiting = threading.Event()

    def slow_create(path):
        assert is_writer_waiting.wait(60)
        return create(path)

    async def copy() -> None:
        async with files.create(BLOB, is_resync=True) as sink:
            monkeypatch.setattr(disk, "create", slow_create)
            asyncio.get_running_loop().call_soon(is_writer_waiting.set)
            for _ in range(12):
                await sink.write(bytes(MIB))
            await sink.commit()

    asyncio.run(copy())
    disk.power_loss(random.Random(1))

    assert disk.calls["fdatasync"] == 1
    assert asyncio.run(_read(_files(disk), BLOB)) == bytes(12 * MIB)


@pytest.mark.parametrize("failing", ["rename", "fdatasync", "fsync"])
def test_partial_download_resumes_from_the_bytes_on_disk(failing: str) -> None:
    """P12: a resumed download ignores cached data that the disk lost in a failed sync."""
    content = random.Random(1).randbytes(3 * MIB)
    disk = _simulated()
    disk.stale_cache = True

    async def first_run() -> None:
        sink = _files(disk).create(BLOB, is_resync=True)
        disk.fail(failing, 1, "eio")
        # A trailing partial block is written at the end, before the last sync.
        cut = len(content) - (MIB // 2 if failing == "fsync" else 0)
        await sink.write(content[:cut])
        await sink.write(content[cut:])
        with pytest.raises(FatalStop):
            await sink.commit()

    async def second_run() -> bytes:
        async with _files(disk).create(BLOB, is_resync=True) as sink:
            assert await sink.resume(len(content), unthrottled) == len(content)
            return sink.crc64

    asyncio.run(first_run())
    disk.crash()
    (token,) = (name for name in disk.listing("/blobs/tmp") if "." not in name)
    (name,) = disk.listing(f"/blobs/tmp/{token}")
    # Start-up does the same.
    disk.rename(f"/blobs/tmp/{token}/{name}", f"/blobs/{BEGUN}/{BLOB.hex()}")
    crc = asyncio.run(second_run())

    assert (crc == crc64nvme(content).to_bytes(8, "big")) == (failing == "rename")
