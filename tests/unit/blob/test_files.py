"""Blob files on a real disk: writes are durable or absent, and reads are verified."""

import asyncio
import errno
import os
import shutil
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from sos.base import failpoints
from sos.base.checksum import crc64nvme
from sos.base.errors import EXIT_DISK, Corruption, DiskFull, FatalStop, Unavailable
from sos.base.free_space import Claim, EncodingRoom, Purpose
from sos.base.limits import BLOCK_BYTES, KIB, MIB
from sos.blob.rpc.pins import PIN_S
from sos.blob.store.batch import SmallBlob
from sos.blob.store.buffer_ledger import BufferLedger
from sos.blob.store.buffers import aligned_buffer, is_aligned
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import QUARANTINE, TEMPORARY
from sos.blob.store.writer import StoredBlob
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk import SystemDisk, SystemFile
from tests.support.blob_directory import Bed, blob
from tests.support.clock import ManualClock
from tests.support.faults.calls import failing, failing_for
from tests.support.faults.threads import no_new_threads


def body(size: int, seed: int = 1) -> bytes:
    """Return bytes that differ from block to block."""
    unit = b"".join((seed * 7919 + i).to_bytes(8, "big") for i in range(4099))
    return (unit * (size // len(unit) + 1))[:size]


@pytest.fixture
def bed(tmp_path: Path) -> Bed:
    return Bed(tmp_path)


SIZES = (0, 1, 17 * KIB, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES + 5)


@pytest.mark.parametrize("size", SIZES)
def test_what_was_stored_is_read(bed: Bed, size: int) -> None:
    """P7: a blob of any size reads back exactly, with the expected length and checksum."""
    data = body(size)

    stored = bed.run(bed.put(blob(1), data))

    assert stored.size_bytes == size
    assert stored.crc64 == crc64nvme(data).to_bytes(8, "big")
    assert bed.run(bed.get(blob(1))) == data
    assert bed.temporary() == []
    assert bed.file(blob(1)).stat().st_mode & 0o777 == 0o600


def test_aligned_pieces_use_direct_io(bed: Bed) -> None:
    """Large aligned bodies use direct I/O and read back unchanged."""
    data = body(5 * MIB + 77)

    async def put() -> StoredBlob:
        async with bed.files.create(blob(1)) as sink:
            for start in range(0, len(data), 512 * KIB):
                part = data[start : start + 512 * KIB]
                piece = aligned_buffer(len(part))
                piece[:] = part
                await sink.write(piece, crc64nvme(piece))
            return await sink.commit()

    stored = bed.run(put())

    assert stored.crc64 == crc64nvme(data).to_bytes(8, "big")
    assert bed.run(bed.get(blob(1))) == data


def test_concurrent_bodies_do_not_deadlock_on_memory(bed: Bed) -> None:
    """P17, P18: when memory is short each body flushes, instead of all waiting for more memory."""

    async def put() -> None:
        ledger = BufferLedger()
        async with AsyncExitStack() as stack:
            for number in range(100):
                sink = await stack.enter_async_context(bed.files.create(blob(number)))
                for _ in range(3):
                    await sink.write(aligned_buffer(256 * KIB), None, ledger)
            async with asyncio.timeout(10):
                while ledger.held_bytes > 40 * MIB:  # noqa: ASYNC110 - buffers are let go of in threads
                    await asyncio.sleep(0.01)
        assert ledger.held_bytes == 0

    bed.run(put())
    assert bed.temporary() == []


@pytest.mark.parametrize("is_dropped", [False, True])
@pytest.mark.parametrize("size", [1, MIB, 2 * MIB + 77])
def test_direct_reads_return_the_same_bytes(bed: Bed, size: int, is_dropped: bool) -> None:
    """P7: this includes a partial last page, and a file that was unlinked meanwhile."""
    data = body(size)

    async def read() -> bytes:
        await bed.put(blob(1), data)
        async with await bed.files.open(blob(1), is_direct=True) as file:
            if is_dropped:
                await bed.files.drop(blob(1))
            return b"".join([bytes(piece) async for piece in file.read(0, len(data))])

    assert bed.run(read()) == data
    assert is_aligned(aligned_buffer(BLOCK_BYTES)), "each read would fall back to the cache"


def test_file_system_without_direct_io(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The blob is stored even if the file system accepts O_DIRECT and then rejects the write."""
    bed = Bed(tmp_path)
    real = os.open

    def refusing(path: str, flags: int, mode: int = 0o777) -> int:
        # O_RDONLY makes each write fail. The error is turned into EINVAL below.
        return real(
            path, flags & ~(os.O_DIRECT | os.O_WRONLY) if flags & os.O_DIRECT else flags, mode
        )

    real_pwrite = os.pwrite

    def pwrite(fd: int, data: bytes, offset: int) -> int:
        try:
            return real_pwrite(fd, data, offset)
        except OSError as error:
            raise OSError(errno.EINVAL, "not aligned") from error

    monkeypatch.setattr(os, "open", refusing)
    monkeypatch.setattr(os, "pwrite", pwrite)
    data = body(3 * MIB)

    async def put() -> None:
        async with bed.files.create(blob(1)) as sink:
            for start in range(0, len(data), MIB):
                piece = aligned_buffer(MIB)
                piece[:] = data[start : start + MIB]
                await sink.write(piece)
            await sink.commit()

    bed.run(put())

    assert bed.run(bed.get(blob(1))) == data


@pytest.mark.parametrize(
    ("start", "stop"),
    [
        (0, 0),
        (0, 1),
        (5, BLOCK_BYTES),
        (BLOCK_BYTES - 1, BLOCK_BYTES + 1),
        (BLOCK_BYTES, 2 * BLOCK_BYTES),
        (2 * BLOCK_BYTES + 3, 3 * BLOCK_BYTES + 5),
        (3 * BLOCK_BYTES + 4, 3 * BLOCK_BYTES + 5),
    ],
)
def test_ranges(bed: Bed, start: int, stop: int) -> None:
    """P7: a range read returns exactly the requested bytes."""
    data = body(3 * BLOCK_BYTES + 5)

    async def main() -> bytes:
        await bed.put(blob(1), data)
        return await bed.get(blob(1), start, stop)

    assert bed.run(main()) == data[start:stop]


def test_a_range_reads_only_its_blocks(bed: Bed) -> None:
    """Only corruption in the range's own blocks fails a range read (mutant M55)."""
    data = body(3 * BLOCK_BYTES)
    bed.run(bed.put(blob(1), data))
    _flip(bed.file(blob(1)), 2 * BLOCK_BYTES + 10)

    assert bed.run(bed.get(blob(1), 0, 2 * BLOCK_BYTES)) == data[: 2 * BLOCK_BYTES]
    with pytest.raises(Corruption, match="block 2"):
        bed.run(bed.get(blob(1), BLOCK_BYTES, 3 * BLOCK_BYTES))


def test_read_continues_when_its_blocks_leave_the_page_cache(bed: Bed) -> None:
    data = body(4 * BLOCK_BYTES + 5)
    bed.run(bed.put(blob(1), data))
    assert bed.file(blob(1)).read_bytes().startswith(data)  # This fills the page cache.
    with bed.file(blob(1)).open("rb") as file:
        os.posix_fadvise(file.fileno(), 2 * BLOCK_BYTES + 8 * KIB, 0, os.POSIX_FADV_DONTNEED)

    assert bed.run(bed.get(blob(1), 0, len(data))) == data


def _flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 0x10
    path.write_bytes(data)


@pytest.mark.parametrize("size", [1, 17 * KIB, BLOCK_BYTES, 3 * BLOCK_BYTES + 5])
@pytest.mark.parametrize("where", [0.0, 0.3, 0.6, 0.999999])
def test_flipped_bits_in_the_body(bed: Bed, size: int, where: float) -> None:
    """P7: no wrong byte is returned, though the blocks before the corrupt one may be."""
    data = body(size)
    bed.run(bed.put(blob(1), data))
    _flip(bed.file(blob(1)), int(where * size))

    async def read() -> bytes:
        got = b""
        try:
            async with await bed.files.open(blob(1)) as file:
                async for view in file.read(0, file.size_bytes):
                    got += bytes(view)
        except Corruption:
            return got
        raise AssertionError("damage went unnoticed")

    got = bed.run(read())

    assert data.startswith(got)
    assert bed.run(bed.files.quarantine(blob(1))), "read again in full it is bad, too"


@pytest.mark.parametrize("size", [1, BLOCK_BYTES, 3 * BLOCK_BYTES + 5])
def test_flipped_bits_in_table_and_footer(bed: Bed, size: int) -> None:
    """Table and footer have checksums, so the file fails to open."""
    bed.run(bed.put(blob(1), body(size)))
    path = bed.file(blob(1))
    whole = path.read_bytes()
    for offset in range(size, len(whole)):
        damaged = bytearray(whole)
        damaged[offset] ^= 1
        path.write_bytes(damaged)
        with pytest.raises(Corruption):
            bed.run(bed.get(blob(1)))


@pytest.mark.parametrize("size", [1, BLOCK_BYTES, 3 * BLOCK_BYTES + 5])
def test_truncated_and_extended(bed: Bed, size: int) -> None:
    """A truncated, empty or extended file is corrupt."""
    bed.run(bed.put(blob(1), body(size)))
    path = bed.file(blob(1))
    whole = path.read_bytes()
    cuts = {0, 1, size // 2, size, size + 1, len(whole) - 56, len(whole) - 1}
    for content in (*(whole[:cut] for cut in cuts), whole + b"x", b"\0" * len(whole)):
        path.write_bytes(content)
        with pytest.raises(Corruption):
            bed.run(bed.get(blob(1)))


def test_swapped_files(bed: Bed) -> None:
    """Two valid files with swapped names are corrupt, even if their lengths are equal."""
    one, two = blob(1), blob(257)
    bed.run(bed.put(one, body(1000, 1)))
    bed.run(bed.put(two, body(1000, 2)))
    first, second = bed.file(one).read_bytes(), bed.file(two).read_bytes()
    bed.file(one).write_bytes(second)
    bed.file(two).write_bytes(first)

    for blob_id in (one, two):
        with pytest.raises(Corruption, match="holds blob"):
            bed.run(bed.get(blob_id))


def test_missing_replica_differs_from_corrupt(bed: Bed) -> None:
    """A missing replica raises FileNotFoundError, which a peer reports as NOT_HERE."""
    with pytest.raises(FileNotFoundError):
        bed.run(bed.files.open(blob(1)))
    assert not bed.run(bed.files.exists(blob(1)))


def test_file_that_differs_from_the_catalog_is_corrupt(bed: Bed) -> None:
    """P7: a valid file whose length or checksum differs from the catalog's is corrupt."""
    stored = bed.run(bed.put(blob(1), b"bytes"))

    async def open_as(size: int, crc: bytes) -> None:
        async with await bed.files.open(blob(1), size_bytes=size, crc64=crc):
            pass

    bed.run(open_as(5, stored.crc64))
    for size, crc in ((6, stored.crc64), (5, bytes(8))):
        with pytest.raises(Corruption, match="catalog"):
            bed.run(open_as(size, crc))


def test_read_error_counts_as_corruption(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """EIO on a read causes failover to another replica and does not stop the process."""
    bed.run(bed.put(blob(1), body(3 * MIB)))

    def failing(fd: int, count: int, offset: int) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "pread", failing)
    with pytest.raises(Corruption, match="cannot be read"):
        bed.run(bed.get(blob(1)))
    assert bed.fatal == []


def test_leaving_without_commit_keeps_nothing(bed: Bed) -> None:
    """A client that disconnects in mid-body leaves no file, not even a temporary one."""

    async def main() -> None:
        with pytest.raises(ConnectionResetError):  # noqa: PT012 - the client is gone in the middle
            async with bed.files.create(blob(1)) as sink:
                for _ in range(8):
                    await sink.write(bytes(MIB))
                assert bed.temporary()
                raise ConnectionResetError
        assert not await bed.files.exists(blob(1))

    bed.run(main())
    assert bed.temporary() == []


@pytest.mark.parametrize("point", ["put.spool.written", "put.blob.renamed"])
def test_replica_survives_cancellation_during_commit(bed: Bed, tmp_path: Path, point: str) -> None:
    """P13: the syncing thread cannot be cancelled, and a comparison may count the renamed file."""
    flag = tmp_path / "paused"
    failpoints.arm(f"{point}=pause:{flag}", test_mode=True)

    async def main() -> None:
        task = asyncio.ensure_future(bed.put(blob(1), b"x" * 100))
        async with asyncio.timeout(10):
            while not flag.exists():  # noqa: ASYNC110 - the flag is a file
                await asyncio.sleep(0.001)
        task.cancel()
        flag.unlink()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await bed.get(blob(1)) == b"x" * 100

    try:
        bed.run(main())
    finally:
        failpoints.arm(None, test_mode=True)
    assert bed.temporary() == []


@pytest.mark.parametrize("size", [100, 5 * MIB])
@pytest.mark.parametrize(
    ("call", "code"), [("fsync", errno.EIO), ("pwrite", errno.EIO), ("pwrite", errno.EROFS)]
)
def test_io_error_ends_the_process(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, call: str, code: int, size: int
) -> None:
    """P19: a write or sync error is reported as fatal at once, and nothing is stored."""

    def failing(*_: object) -> int:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, call, failing)
    with pytest.raises(FatalStop):
        bed.run(bed.put(blob(1), body(size)))
    monkeypatch.undo()

    assert [stop.exit_code for stop in bed.fatal] == [EXIT_DISK]
    assert not bed.file(blob(1)).exists()
    assert bed.temporary() == []


@pytest.mark.parametrize("how", ["quarantine", "drop"])
def test_failed_rename_stops_the_process(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    """P19: EIO or EROFS from a rename is fatal to the process, not only to its task."""
    bed.run(bed.put(blob(1), b"bytes"))
    _flip(bed.file(blob(1)), 1)

    def failing(*_: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(os, "rename", failing)
    with pytest.raises(FatalStop):
        bed.run(bed.files.quarantine(blob(1)) if how == "quarantine" else bed.files.drop(blob(1)))
    assert [stop.exit_code for stop in bed.fatal] == [EXIT_DISK]


def test_directory_sync_error_ends_the_process(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """P19: the file name is not durable without the directory fsync, so its failure is fatal."""

    def failing(descriptor: int) -> None:
        if os.path.isdir(descriptor):
            raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "fsync", failing)
    with pytest.raises(FatalStop):
        bed.run(bed.put(blob(1), b"bytes"))
    assert len(bed.fatal) == 1


@pytest.mark.parametrize("what", ["inventory", "write"])
def test_a_directory_that_is_gone_ends_the_process(bed: Bed, what: str) -> None:
    """P19: blobs removed under a running node are lost replicas, which the restart detects."""
    shutil.rmtree(bed.path)

    async def ask() -> None:
        if what == "inventory":
            await bed.files.inventory(None, 10)
        else:
            await bed.put(blob(1), b"bytes")

    with pytest.raises(FatalStop, match=f"{bed.path}.*No such file"):
        bed.run(ask())

    assert [stop.exit_code for stop in bed.fatal] == [EXIT_DISK]


def test_a_write_names_the_directory_that_is_gone(bed: Bed) -> None:
    """The error must not blame the temporary file, which is fine."""
    directory = bed.file(blob(1)).parent
    directory.rmdir()

    with pytest.raises(FatalStop, match=f"write of {directory} failed"):
        bed.run(bed.put(blob(1), b"bytes"))


@pytest.mark.parametrize("size", [100, 5 * MIB])
def test_full_disk_raises_disk_full(bed: Bed, monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    """A full disk rejects the blob, and the process keeps running."""

    def failing(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", failing)
    with pytest.raises(DiskFull):
        bed.run(bed.put(blob(1), body(size)))
    monkeypatch.undo()

    assert bed.fatal == []
    assert bed.temporary() == []
    bed.run(bed.put(blob(1), b"space is back"))


@pytest.mark.parametrize(
    ("claim", "backlog_bytes", "needed_bytes"),
    [
        (Claim(), 0, 4001),
        (Claim(), 10_000, 8100),
        (Claim(Purpose.MOVE, 500), 10_000, 4500),
        (Claim(Purpose.REPAIR, 500), 10_000, 3500),
        (Claim(Purpose.EXCHANGE, 500), 10_000, 2500),
    ],
)
def test_each_purpose_leaves_its_part_of_the_reserve(
    tmp_path, monkeypatch, claim, backlog_bytes, needed_bytes
):
    bed = Bed(tmp_path, reserve_bytes=4000, encoding_room=lambda: EncodingRoom(backlog_bytes, 2))

    async def write(free_bytes):
        monkeypatch.setattr("sos.blob.store.directory.free_bytes", lambda _: free_bytes)
        async with bed.files.create(bytes(16), claim=claim) as sink:
            await sink.write(b"x")
            await sink.commit()

    async def both():
        with pytest.raises(DiskFull):
            await write(needed_bytes - 100)
        await write(needed_bytes)

    asyncio.run(both())
    bed.files.close()


def test_batch_of_repairs_may_use_the_room_that_uploads_leave(tmp_path, monkeypatch):
    bed = Bed(tmp_path, reserve_bytes=4000, encoding_room=lambda: EncodingRoom(10_000, 2))
    monkeypatch.setattr("sos.blob.store.directory.free_bytes", lambda _: 5000)
    small = SmallBlob(blob_id=blob(1), data=b"x", crc=crc64nvme(b"x"))

    async def both():
        with pytest.raises(DiskFull):
            await bed.files.commit_small(small)
        await bed.files.store_small([small])
        assert not await bed.files.absent([small.blob_id])

    asyncio.run(both())
    bed.files.close()


def test_reserve_is_kept(tmp_path: Path) -> None:
    """Blobs are rejected well before the journal and the catalog run out of space."""
    bed = Bed(tmp_path, reserve_bytes=1 << 62)

    assert bed.files.free_bytes() == 0
    with pytest.raises(DiskFull):
        bed.run(bed.put(blob(1), b"bytes"))
    assert bed.temporary() == []


def test_quarantine(bed: Bed) -> None:
    """A corrupt replica is moved away, which frees its name for a valid one."""
    data = body(3 * MIB)
    bed.run(bed.put(blob(1), data))
    _flip(bed.file(blob(1)), 2 * MIB)

    assert bed.run(bed.files.quarantine(blob(1)))

    assert not bed.file(blob(1)).exists()
    assert [p.name.split(".")[1] for p in (bed.path / QUARANTINE).iterdir()] == [blob(1).hex()]
    assert not bed.run(bed.files.quarantine(blob(1)))
    bed.run(bed.put(blob(1), data))
    assert bed.run(bed.get(blob(1))) == data


def test_removed_quarantine_directory_is_recreated(bed: Bed) -> None:
    """Otherwise the corrupt replica would look already removed and would stay listed."""
    bed.file(blob(1)).write_bytes(b"rot")
    (bed.path / QUARANTINE).rmdir()
    assert bed.run(bed.files.quarantined()) == []

    assert bed.run(bed.files.quarantine(blob(1)))

    assert [copy.blob for copy in bed.run(bed.files.quarantined())] == [blob(1)]


def test_files_quarantined_by_an_older_release_are_found(tmp_path: Path) -> None:
    """The older release used one counter for all blobs. Its files may hold the last intact
    block.
    """
    bed = Bed(tmp_path)
    stored = [bed.run(bed.put(blob(number), body(100, number))) for number in (1, 2)]
    for number, one in zip((7, 9), stored, strict=True):
        bed.file(one.blob_id).rename(tmp_path / QUARANTINE / f"{number:08d}.{one.blob_id.hex()}")

    async def first_block(one: StoredBlob) -> bytes:
        async with await bed.files.open_any(one.blob_id, crc64=one.crc64, index=0) as file:
            return bytes(await file.start_read(0))

    bed.run(bed.files.renumber_quarantined())

    assert [bed.run(first_block(one)) for one in stored] == [body(100, 1), body(100, 2)]


def test_valid_replica_is_not_quarantined(bed: Bed) -> None:
    """A valid replica may replace the corrupt one between the read and the quarantine."""
    stored = bed.run(bed.put(blob(1), b"good"))

    assert not bed.run(bed.files.quarantine(blob(1)))
    assert not bed.run(
        bed.files.quarantine(blob(1), size_bytes=stored.size_bytes, crc64=stored.crc64)
    )
    assert bed.run(bed.get(blob(1))) == b"good"
    assert bed.run(bed.files.quarantine(blob(1), size_bytes=4, crc64=bytes(8)))


def test_nothing_leaves_quarantine_by_itself(bed: Bed) -> None:
    """P7: any quarantined file may be the last source of a block, even an older one of a blob."""
    for number in (*range(20), 7):
        bed.file(blob(number)).write_bytes(b"rot")
        assert bed.run(bed.files.quarantine(blob(number)))

    copies = bed.run(bed.files.quarantined())
    assert sorted(copy.blob for copy in copies) == sorted(blob(n) for n in (*range(20), 7))
    bed.run(bed.files.remove_quarantined(copies[:1]))

    assert [copy.blob for copy in copies[:1]] == [blob(7)]
    assert len(list((bed.path / QUARANTINE).iterdir())) == 20


def test_drop(bed: Bed) -> None:
    """A dropped blob is gone, open readers continue, and a second drop is no error."""
    data = body(3 * MIB)

    async def main() -> bytes:
        await bed.put(blob(1), data)
        async with await bed.files.open(blob(1)) as file:
            assert await bed.files.drop(blob(1))
            assert not await bed.files.exists(blob(1))
            assert await bed.files.drop(blob(1))
            return b"".join([bytes(view) async for view in file.read(0, len(data))])

    assert bed.run(main()) == data
    assert bed.temporary() == []


def test_pins(tmp_path: Path) -> None:
    """A pinned blob is not unlinked until the pin expires, by any process of the node."""
    clock = ManualClock()
    bed = Bed(tmp_path, clock=clock)
    sibling = Bed(tmp_path, clock=clock)
    bed.run(bed.put(blob(1), b"bytes"))

    assert bed.run(bed.files.pin([blob(1), blob(2)])) == [blob(1)]
    assert not bed.run(sibling.files.drop(blob(1)))
    clock.advance(PIN_S - 1)
    assert not bed.run(sibling.files.drop(blob(1)))
    assert bed.run(sibling.files.pin([blob(1)])) == [blob(1)]
    clock.advance(PIN_S - 1)
    assert not bed.run(bed.files.drop(blob(1)))
    clock.advance(3)
    assert bed.run(bed.files.drop(blob(1)))


def test_a_blob_is_dropped_although_the_temporary_directory_is_gone(tmp_path: Path) -> None:
    """Deletes must still free space after an operator has removed that directory."""
    bed = Bed(tmp_path)
    bed.run(bed.put(blob(1), b"bytes"))
    shutil.rmtree(tmp_path / TEMPORARY)

    assert bed.run(bed.files.drop(blob(1)))

    assert not bed.file(blob(1)).exists()
    bed.files.close()


def test_without_descriptors_nothing_is_pinned_or_dropped(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The caller gets Unavailable, and the blob stays for the sweep."""
    bed.run(bed.put(blob(1), b"bytes"))

    def refuse(*_: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr("sos.blob.rpc.pins.os.open", refuse)
        for ask in (lambda: bed.files.drop(blob(1)), lambda: bed.files.pin([blob(1)])):
            with pytest.raises(Unavailable):
                bed.run(ask())
    assert bed.file(blob(1)).exists()


def test_pins_of_an_earlier_boot_do_not_hold(tmp_path: Path) -> None:
    """The monotonic clock restarts at boot, and an old pin must not hold for days."""
    Bed(tmp_path).run(Bed(tmp_path).put(blob(1), b"bytes"))
    before = Bed(tmp_path, clock=ManualClock(monotonic=1_000_000))
    before.run(before.files.pin([blob(1)]))
    after = Bed(tmp_path, clock=ManualClock(monotonic=10))

    assert after.run(after.files.drop(blob(1)))


def test_inventory(bed: Bed) -> None:
    """The pages are in id order and together list exactly the files on the disk."""
    ids = [blob(number) for number in (5, 1, 300, 256, 77, 2**40)]

    async def main() -> list[BlobId]:
        for blob_id in ids:
            await bed.put(blob_id, b"x")
        bed.file(blob(1)).with_name("not a blob").write_bytes(b"")
        pages: list[BlobId] = []
        after = None
        while page := await bed.files.inventory(after, 4):
            pages += page
            after = page[-1]
        return pages

    assert bed.run(main()) == sorted(ids)
    assert bed.run(bed.files.inventory(max(ids), 4)) == []


def test_inventory_syncs_only_changed_directories(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At half a second per fsync, syncing every directory would make each comparison time out."""
    for number in (1, 2):
        # As if another gateway died before its fsync.
        bed.file(BlobId(bytes([number]) * 16)).touch()
    synced: list[str] = []
    monkeypatch.setattr(SystemDisk, "fsync_directory", lambda _, path: synced.append(path[-2:]))

    bed.run(bed.files.inventory(None, 10))
    bed.file(BlobId(bytes(15) + b"\x02")).touch()
    bed.run(bed.files.inventory(None, 10))

    assert synced == ["01", "02", "02"]


def test_no_page_is_older_than_its_comparison(tmp_path: Path) -> None:
    """Pages may reach different gateways, and one may still hold another comparison's scan."""
    bed, sibling = Bed(tmp_path), Bed(tmp_path)

    async def main() -> list[BlobId]:
        for number in range(1, 7):
            await bed.put(blob(number), b"x")
        await sibling.files.inventory(None, 2, comparison="ended early")
        await bed.files.drop(blob(5))
        await bed.put(blob(9), b"x")
        first = await bed.files.inventory(None, 3, comparison="next")
        return first + await sibling.files.inventory(first[-1], 4, comparison="next")

    assert bed.run(main()) == [blob(number) for number in (1, 2, 3, 4, 6, 9)]


def test_files_of_dead_processes_are_removed(bed: Bed) -> None:
    """P14: a dead process's temporary files are removed, and a live gateway's are kept."""
    sibling = Bed(bed.path)
    dead = bed.path / TEMPORARY / "00000000deadbeef"
    dead.mkdir()
    (dead / "half").write_bytes(b"half a blob")
    (bed.path / TEMPORARY / "00000000deadbeef.lock").write_bytes(b"")

    async def main() -> None:
        async with sibling.files.create(blob(1)) as sink:
            for _ in range(8):
                await sink.write(bytes(MIB))
            assert await bed.files.remove_leftovers() == 1
            await sink.commit()

    bed.run(main())

    assert not dead.exists()
    assert bed.run(bed.get(blob(1))) == bytes(8 * MIB)
    assert bed.run(bed.files.remove_leftovers()) == 0


def test_start_on_a_full_disk_frees_leftover_files(tmp_path: Path) -> None:
    """A new directory needs a block, and an interrupted upload may have used the last ones."""
    prepare_directories(str(tmp_path))
    dead, other = tmp_path / TEMPORARY / "00000000deadbeef", tmp_path / "of another program"

    class FullDisk(SystemDisk):
        def mkdir(self, path: str) -> None:
            if dead.exists() or other.exists():
                raise DiskFull(errno.ENOSPC, "no space", path)
            super().mkdir(path)

    start = partial(BlobFiles, str(tmp_path), on_fatal=print, disk=FullDisk())
    other.touch()
    with pytest.raises(DiskFull):
        start()
    assert list((tmp_path / TEMPORARY).iterdir()) == []

    other.unlink()
    dead.mkdir()
    (dead / "half").write_bytes(b"half a blob")
    start().close()
    assert list((tmp_path / TEMPORARY).iterdir()) == []


def test_close_leaves_nothing(bed: Bed) -> None:
    """P14: a clean shutdown leaves no temporary directory."""
    bed.run(bed.put(blob(1), b"x"))
    bed.files.close()
    assert list((bed.path / TEMPORARY).iterdir()) == []


def test_prepare_may_be_repeated(tmp_path: Path) -> None:
    """A formation that crashed halfway can be completed."""
    prepare_directories(str(tmp_path))
    (tmp_path / "7f").rmdir()
    prepare_directories(str(tmp_path))
    assert len(list(tmp_path.iterdir())) == 260


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENOMEM])
def test_resource_shortage_is_not_corruption(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    """A shortage must neither quarantine a valid replica nor stop the process."""
    bed.run(bed.put(blob(1), b"x"))
    real = os.open

    def failing(path: str, flags: int, mode: int = 0o777) -> int:
        if blob(1).hex() in str(path) or "/tmp/" in str(path).removeprefix("/tmp"):
            raise OSError(code, os.strerror(code))
        return real(path, flags, mode)

    monkeypatch.setattr(os, "open", failing)
    with pytest.raises(Unavailable):
        bed.run(bed.get(blob(1)))
    with pytest.raises(Unavailable):
        bed.run(bed.put(blob(2), b"x"))
    assert bed.fatal == []


@pytest.mark.parametrize("call", ["open", "preadv"])
@pytest.mark.parametrize(
    ("code", "speaks_against_it"),
    [(errno.EACCES, False), (errno.ENOMEM, False), (errno.ESTALE, False), (errno.EIO, True)],
)
def test_only_disk_faults_count_as_corruption(
    bed: Bed, monkeypatch: pytest.MonkeyPatch, call: str, code: int, speaks_against_it: bool
) -> None:
    """P7: a file that is unreadable due to permissions or memory may be the last replica."""
    bed.run(bed.put(blob(1), body(3 * MIB)))
    real = getattr(os, call)

    def failing(target: str | int, *more: Any) -> Any:
        if call != "open" or blob(1).hex() in str(target):
            raise OSError(code, os.strerror(code))
        return real(target, *more)

    with monkeypatch.context() as patch:
        patch.setattr(os, call, failing)
        patch.setattr(SystemFile, "pread_cached", lambda *_: False)
        with pytest.raises(Corruption if speaks_against_it else Unavailable):
            bed.run(bed.get(blob(1)))
        if not speaks_against_it:
            with pytest.raises(Unavailable):
                bed.run(bed.files.quarantine(blob(1)))

    assert bed.run(bed.get(blob(1))) == body(3 * MIB)


def test_failed_unlink_of_a_partial_file_is_retried(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The failed unlink must not mask the write's error, nor leave the file until a restart."""

    async def write() -> None:
        async with bed.files.create(blob(1)) as sink:
            await sink.write(body(2 * MIB))
            monkeypatch.setattr(os, "unlink", failing(errno.EIO))
            raise Unavailable("the sender went away")

    with pytest.raises(Unavailable):
        bed.run(write())
    bed.run(bed.files.retry_unlinks())
    assert len(bed.temporary()) == 1

    monkeypatch.undo()
    bed.run(bed.files.retry_unlinks())
    assert bed.temporary() == []


def test_pull_without_descriptors_leaves_nothing(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller sees the shortage, and not an error about a file that was never created."""

    def refuse(*_: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    async def copy() -> None:
        async with bed.files.create(blob(1), is_resync=True) as sink:
            await sink.write(b"x")
            monkeypatch.setattr(os, "open", refuse)
            await sink.commit()

    with pytest.raises(Unavailable):
        bed.run(copy())
    assert bed.fatal == []


def test_lookup_without_memory_does_not_report_absence(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a valid replica would be reported lost, and a deleted one never unlinked."""
    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", failing(errno.ENOMEM))
        with pytest.raises(Unavailable, match="out of memory"):
            asyncio.run(bed.files.absent([blob(1)]))


def test_replica_with_a_corrupt_inode_counts_as_absent(bed, monkeypatch):
    """Resync then repairs that replica, and the disk continues to serve the others."""
    smalls = [SmallBlob(blob_id=blob(n), data=b"x", crc=crc64nvme(b"x")) for n in (1, 2)]
    asyncio.run(bed.files.store_small(smalls))
    monkeypatch.setattr(os, "lstat", failing_for(os.lstat, blob(1).hex(), errno.EBADMSG))

    assert asyncio.run(bed.files.absent([blob(1), blob(2)])) == [blob(1)]
    assert bed.fatal == []


def test_partial_download_is_removed_if_it_cannot_be_kept(
    bed: Bed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file must not use space until the next start, and the task must end as cancelled."""

    async def copy() -> None:
        async with bed.files.create(blob(1), is_resync=True) as sink:
            await sink.write(body(2 * MIB))
            raise asyncio.CancelledError

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", failing(errno.ENOMEM))
        with pytest.raises(asyncio.CancelledError):
            bed.run(copy())
    assert bed.temporary() == []


def test_write_without_a_thread_does_not_run_later(bed: Bed) -> None:
    """The write fails as Unavailable, and a later thread must not store the abandoned blob."""
    with no_new_threads(), pytest.raises(Unavailable, match="out of threads"):
        bed.run(bed.put(blob(1), b"x"))

    bed.run(bed.put(blob(2), b"x"))
    bed.files.close()
    assert not bed.file(blob(1)).exists()


def test_writes_share_the_existing_threads(bed: Bed) -> None:
    """A write must not be reported as failed and then run anyway."""
    bed.run(bed.put(blob(0), b"x"))
    data = body(2 * MIB)

    async def put_all() -> None:
        await asyncio.gather(*(bed.put(blob(number), data) for number in (1, 2, 3)))

    with no_new_threads():
        bed.run(put_all())
        assert [bed.run(bed.get(blob(number))) for number in (1, 2, 3)] == [data] * 3
