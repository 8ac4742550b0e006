"""A backup that has little free memory stays within what its budget assumes."""

import asyncio
import os
import platform
import subprocess
import sys

import pytest

from sos.tools.movers.backup.repository import Repository
from sos.tools.transfer.directory_destination import DirectoryDestination

PASSPHRASE = "a passphrase for this test"

# The destination is slower than the source, so the copier holds as much as it may.
COPY_TO_A_SLOW_DESTINATION = """
import asyncio, pathlib
from unittest.mock import AsyncMock, Mock
from sos.host.memory import memory_budget

MIB = 1 << 20
memory_budget.spare_memory_bytes = lambda: 72 * MIB

from sos.tools.movers.backup import memory
from sos.tools.movers.backup.body_copier import BodyCopier
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.sealing import Sealing
from sos.tools.transfer.export_client import BodyPiece
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.runner import run_until_signal

BODY_MIB = 15  # The packs of such bodies are close to the largest possible size.
BLOBS = [bytes([number]) * 16 for number in range(12)]

class Source:
    async def bodies(self, blobs, offset):
        for blob in blobs:
            for number in range(BODY_MIB):
                yield [BodyPiece(blob, number * MIB, b"x" * MIB, number == BODY_MIB - 1)]

    def queued_totals(self):
        return len(BLOBS), len(BLOBS) * BODY_MIB * MIB

    def queued(self):
        return [(blob, BODY_MIB * MIB, 0) for blob in BLOBS]

class SlowDestination:
    async def put(self, name, data):
        await asyncio.sleep(0.05)

def status_mib(name):
    return int(pathlib.Path("/proc/self/status").read_text().split(name)[1].split()[0]) >> 10

assert not memory.shortage_warning()
repository = Repository(SlowDestination(), Sealing(bytes(32)))
copier = BodyCopier(
    Source(), repository, Source(), lock=Mock(), meter=Meter(), throttle=AsyncMock(), on_lost=print
)
before_mib = status_mib("VmRSS:")
run_until_signal(copier.run())
assert copier.copied_count == len(BLOBS)
print(status_mib("VmHWM:") - before_mib)
"""

MODULES_AT_THE_KEY_DERIVATION = """
import os, sys
from sos.cli.main import main
from sos.tools.movers.backup import config

def list_modules(*_, **__):
    print(*sys.modules, flush=True)
    os._exit(0)

config.stretch_passphrase = list_modules
main()
"""


def run_python(program, *words, **variables):
    command = [sys.executable, "-c", program, *words]
    variables["PATH"] = os.environ["PATH"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done
    return done.stdout


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="measures the heap of glibc")
def test_copying_leaves_room_for_the_node_and_the_page_cache():
    assert int(run_python(COPY_TO_A_SLOW_DESTINATION)) <= 40


@pytest.mark.skipif(sys.platform == "win32", reason="starts Python with an empty environment")
def test_key_is_derived_without_the_s3_client_and_the_catalog_store(tmp_path):
    destination = DirectoryDestination(str(tmp_path / "backup"))
    asyncio.run(Repository.initialize(destination, PASSPHRASE))
    modules = run_python(
        MODULES_AT_THE_KEY_DERIVATION,
        *("backup", "verify", destination.location),
        HOME=str(tmp_path),
        SOS_BACKUP_PASSPHRASE=PASSPHRASE,
    ).split()

    assert "sos.tools.movers.backup.create" in modules
    assert not {"aiohttp", "lxml", "lmdb", "sos.catalog.rules"}.intersection(modules)
