"""The locks on a destination."""

import asyncio
import os
import subprocess
import sys
import time

import pytest

from sos.tools.transfer.destination import DestinationDenied
from sos.tools.transfer.directory_destination import DirectoryDestination
from sos.tools.transfer.locks import EXPIRY_S, DestinationBusy, LockKind, LockLost, hold_lock

READ, BACKUP, PRUNE = LockKind
KILLED_HOLDER = """
import asyncio, os, sys
from sos.tools.transfer.directory_destination import DirectoryDestination
from sos.tools.transfer.locks import LockKind, hold_lock
async def hold():
    async with hold_lock(DirectoryDestination(sys.argv[1]), LockKind.BACKUP):
        os._exit(0)
asyncio.run(hold())
"""


@pytest.fixture
def destination(tmp_path):
    return DirectoryDestination(str(tmp_path))


async def is_free(destination, kind):
    try:
        async with hold_lock(destination, kind, wait_s=0):
            return True
    except DestinationBusy:
        return False


def age(path, seconds):
    os.utime(path, (time.time() - seconds,) * 2)


@pytest.mark.parametrize(
    ("held", "allowed"), [(READ, [READ, BACKUP]), (BACKUP, [READ]), (PRUNE, [])]
)
def test_conflicts(destination, tmp_path, held, allowed):
    async def run():
        async with hold_lock(destination, held) as lock:
            assert [kind for kind in LockKind if await is_free(destination, kind)] == allowed
            await lock.check()

    asyncio.run(run())
    assert not os.listdir(tmp_path / "locks")


def test_commands_that_start_together_take_turns(destination):
    inside = []

    async def work(kind):
        async with hold_lock(destination, kind):
            inside.append(kind)
            await destination.put("file", b"data")
            assert inside == [kind]
            inside.remove(kind)

    async def run():
        await asyncio.gather(work(BACKUP), work(PRUNE))

    asyncio.run(run())


def test_lock_of_an_ended_process_is_taken_over_at_once(destination, tmp_path):
    subprocess.run([sys.executable, "-c", KILLED_HOLDER, tmp_path], check=True)
    assert os.listdir(tmp_path / "locks")
    assert asyncio.run(is_free(destination, PRUNE))


def test_lock_of_another_machine_expires_without_heartbeats(destination, tmp_path):
    claim = "locks/backup-elsewhere-1-1-0"
    for name in (claim, f"{claim}.heartbeat"):
        asyncio.run(destination.put(name, b""))
    age(tmp_path / claim, 10 * EXPIRY_S)
    assert not asyncio.run(is_free(destination, PRUNE))

    age(tmp_path / f"{claim}.heartbeat", EXPIRY_S + 1)
    assert asyncio.run(is_free(destination, PRUNE))
    assert not os.listdir(tmp_path / "locks")


def test_abandoned_lock_with_a_future_date_expires(destination, tmp_path):
    claim = tmp_path / "locks" / "backup-elsewhere-1-1-0"
    claim.parent.mkdir()
    claim.touch()
    age(claim, -5)
    assert not asyncio.run(is_free(destination, BACKUP))
    age(claim, -365 * 86_400)
    assert asyncio.run(is_free(destination, BACKUP))


def test_commit_is_undone_if_the_lock_expires_during_it(tmp_path):
    class Suspended(DirectoryDestination):
        async def put(self, name, data):
            if name == "manifest":
                age(next((tmp_path / "locks").iterdir()), EXPIRY_S + 1)
                assert await is_free(self, PRUNE)
            await super().put(name, data)

    async def run():
        async with hold_lock(Suspended(str(tmp_path)), BACKUP) as lock:
            await lock.commit("manifest", b"data")

    with pytest.raises(LockLost):
        asyncio.run(run())
    assert not (tmp_path / "manifest").exists()


def test_only_a_reader_runs_on_a_read_only_destination(tmp_path):
    class ReadOnly(DirectoryDestination):
        async def put(self, name, data):
            raise DestinationDenied("read-only")

    assert asyncio.run(is_free(ReadOnly(str(tmp_path)), READ))
    with pytest.raises(DestinationDenied):
        asyncio.run(is_free(ReadOnly(str(tmp_path)), BACKUP))


class AppendOnly(DirectoryDestination):
    async def delete(self, name):
        raise DestinationDenied("denied")


def test_locks_work_without_the_permission_to_delete(destination, tmp_path):
    append_only = AppendOnly(str(tmp_path))

    async def run():
        async with hold_lock(append_only, BACKUP):
            assert not await is_free(append_only, BACKUP)
            assert not await is_free(destination, PRUNE)
        assert await is_free(append_only, BACKUP)
        assert await is_free(destination, PRUNE)

    asyncio.run(run())
    assert not os.listdir(tmp_path / "locks")


def test_expired_claim_that_cannot_be_deleted_is_passed_unless_it_is_a_prune(tmp_path):
    append_only = AppendOnly(str(tmp_path))

    def is_free_beside(claim):
        asyncio.run(append_only.put(claim, b""))
        age(tmp_path / claim, EXPIRY_S + 1)
        return asyncio.run(is_free(append_only, BACKUP))

    assert is_free_beside("locks/backup-elsewhere-1-1-0")
    with pytest.raises(DestinationDenied, match="expired lock of a prune"):
        is_free_beside("locks/prune-elsewhere-1-1-0")
