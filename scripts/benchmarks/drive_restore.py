"""The drive_restore scenario of ``bench.py``: a restore onto four drives, beside an upload.

Both times run from empty directories to a stopped store that has all replicas. Neither includes
encoding, which begins at the same age. The time of the PUTs alone is also shown. The backup is not
encrypted, because the memory of the key derivation would hide any growth.
"""

import asyncio
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from _environment import ROOT, say

from benchmarks.figures import Figures, Options
from benchmarks.usage import anonymous_mib, proportional_anonymous_mib
from sos.admin.client import request_json
from sos.base.limits import KIB, MIB
from sos.net.address import parse_address
from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, child_pids
from tests.support.cluster.objects import until
from tests.support.s3.load_client import Connection, Credentials

_SOS: Final = (sys.executable, "-m", "sos")
_DRIVES: Final = 4
_CONNECTIONS: Final = 16
_GROUP: Final = (8 * MIB, *[200 * KIB] * 10, *[4 * KIB] * 10)  # About 10 MiB of objects.
_GROUP_COUNTS: Final = (20, 200)
_SAMPLE_S: Final = 0.5  # Reading the memory of all processes takes CPU time from them.


def _new_machine(directory: Path) -> Machine:
    machine = Machine(directory, _DRIVES)
    machine.variables = {
        **{name: text for name, text in machine.variables.items() if "_TEST_" not in name},
        "PYTHONPATH": str(ROOT),
        "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
        "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
        "SOS_BUCKETS": "objects",
    }
    return machine


async def _put_all(port: int, sizes: Sequence[int]) -> None:
    keys = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    bodies = {size: random.randbytes(size) for size in set(sizes)}

    async def write(objects: Iterator[tuple[int, int]]) -> None:
        connection = Connection("127.0.0.1", port, keys)
        for number, size in objects:
            answer = await connection.request("PUT", f"/objects/{number:08d}", body=bodies[size])
            assert answer.status == 200, answer
        connection.close()

    objects = enumerate(sizes)
    await asyncio.gather(*(write(objects) for _ in range(_CONNECTIONS)))


def _upload(machine: Machine, sizes: Sequence[int], backup: Path) -> tuple[float, float]:
    """Return the seconds of the whole upload and of its PUTs. The backup is not timed."""

    def is_redundant() -> bool:
        status = request_json(parse_address(machine.variables["SOS_ADMIN"]), "GET", "/status")
        blobs = status["replication"] or {}
        return blobs.get("erasure") == "2+1" and blobs["under_replicated_blobs"] == 0

    os.sync()
    start = time.perf_counter()
    with machine.running():
        machine.wait_ready(_DRIVES)
        until(is_redundant, "the store has its scheme", WAIT_S)
        ready = time.perf_counter()
        asyncio.run(_put_all(machine.s3_port, sizes))
        put_s = time.perf_counter() - ready
        until(is_redundant, "all replicas are stored", WAIT_S)
        uploaded = time.perf_counter()
        create = (*_SOS, "backup", "create", str(backup), "--no-encryption")
        subprocess.run(create, env=machine.variables, check=True, capture_output=True)
        backup_s = time.perf_counter() - uploaded
    return time.perf_counter() - start - backup_s, put_s


def _descendants(pid: int) -> Iterator[int]:
    for child in child_pids(pid):
        yield child
        yield from _descendants(child)


def _restore(machine: Machine, backup: Path) -> tuple[float, float, float]:
    """Return the seconds, and the peak MiB of the command and of the drives' nodes."""
    command = (*_SOS, "restore", str(backup), *(f"--data={one}" for one in machine.drives))
    command_mib = nodes_mib = 0.0
    os.sync()
    start = time.perf_counter()
    with (
        machine.log.open("w") as log,
        subprocess.Popen(command, env=machine.variables, stdout=log, stderr=log) as process,
    ):
        while process.returncode is None:
            try:
                process.wait(_SAMPLE_S)
            except subprocess.TimeoutExpired:
                command_mib = max(command_mib, anonymous_mib([process.pid]))
                nodes_mib = max(nodes_mib, proportional_anonymous_mib(_descendants(process.pid)))
    assert process.returncode == 0, machine.log.read_text()
    return time.perf_counter() - start, command_mib, nodes_mib


def measure(figures: Figures, options: Options) -> None:
    for group_count in _GROUP_COUNTS * options.runs:
        sizes = _GROUP * max(1, round(group_count * options.scale))
        label = f"{len(sizes):,} objects, {sum(sizes) // MIB:,} MiB"
        say(f"  {label}")
        with tempfile.TemporaryDirectory(dir=options.directory) as directory:
            machine, backup = _new_machine(Path(directory)), Path(directory, "backup")
            upload_s, put_s = _upload(machine, sizes, backup)
            for drive in machine.drives:
                shutil.rmtree(drive)
            restore_s, command_mib, nodes_mib = _restore(machine, backup)
        figures.add(f"{label}: upload to a new store", upload_s, "s")
        figures.add(f"{label}: its PUTs alone", put_s, "s")
        figures.add(f"{label}: restore", restore_s, "s")
        figures.add(f"{label}: restore over upload", restore_s / upload_s, "x")
        figures.add(f"{label}: restore over the PUTs alone", restore_s / put_s, "x")
        figures.add(f"{label}: peak memory of the command", command_mib, "MiB")
        figures.add(f"{label}: peak memory of its nodes", nodes_mib, "MiB")
