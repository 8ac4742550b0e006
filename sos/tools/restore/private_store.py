"""Runs `sos serve` on the drives of an unfinished restore. That store accepts no S3 client."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import IO, Any, Final

from sos.admin.client import AdminRefused, AdminUnreachable, request_json
from sos.base.errors import SosError, StartRefused
from sos.base.limits import EPHEMERAL_PORTS
from sos.base.progress_deadline import ProgressDeadline
from sos.cluster.health.status_types import ClusterStatus, parse_status, work_position
from sos.config.drive_paths import INSIDE_RESTORE
from sos.host import files
from sos.host.process.child import child_command
from sos.net.address import Address, is_loopback
from sos.net.binding import open_listener
from sos.node.drives.settings import PORTS_PER_DRIVE
from sos.tools.transfer.meter import Meter

# Other settings could change the restored data, as SOS_BUCKETS does, or expose it.
_INHERITED: Final = (
    "SOS_ALLOW_SHARED_DISKS",
    "SOS_CLUSTER_KEY",
    "SOS_MEMORY_BYTES",
    "SOS_GATEWAYS",
    "SOS_TEST_",
)
_PORT_STEP: Final = 200  # From the default, this skips the default admin port.
_POLL_S: Final = 0.2


def free_node_address(first: Address, drive_count: int) -> Address:
    """Return ``first``, or the next address whose ports are free. Raises: StartRefused."""
    count = drive_count * PORTS_PER_DRIVE
    starts = range(first.port, EPHEMERAL_PORTS.start - count, _PORT_STEP)
    for start in starts if is_loopback(str(first)) else ():
        addresses = [Address(host=first.host, port=start + offset) for offset in range(count)]
        with suppress(StartRefused):
            for address in addresses:
                open_listener(address, purpose="a drive", flag="--listen").close()
            return addresses[0]
    raise StartRefused(
        f"--listen {first}: the drives need {count} free loopback ports in a row, below "
        f"{EPHEMERAL_PORTS.start}: give an address such as 127.0.0.1:9300"
    )


def store_environment(master_key: str) -> dict[str, str]:
    environment = {
        name: text
        for name, text in os.environ.items()
        if name.startswith(_INHERITED) or not name.startswith(("SOS_", "MINIO_"))
    }
    if master_key:
        environment["SOS_MASTER_KEY"] = master_key
    return environment | {INSIDE_RESTORE: "1", "SOS_ALLOW_TWO_DRIVES": "1"}


class PrivateStore:
    """The running store."""

    def __init__(self, process: subprocess.Popen[bytes], admin: Address, log: IO[str]) -> None:
        self._process = process
        self._log = log
        self.admin = admin

    async def wait(self, remaining: Callable[[ClusterStatus], str], meter: Meter) -> ClusterStatus:
        """Return the first status for which ``remaining`` names no work. Raises: SosError."""
        work = "starting the drives"
        shown = ""
        advice = ""
        position: object = None
        deadline = ProgressDeadline(time.monotonic())
        while self._process.poll() is None:
            with suppress(AdminUnreachable, AdminRefused):
                document = await asyncio.to_thread(request_json, self.admin, "GET", "/status")
                status = parse_status(document)
                if isinstance(status, ClusterStatus) and not (work := remaining(status)):
                    return status
                advice = status.advice
                position = work_position(status)
            if work != shown:
                shown = work
                meter.begin(work)
            if deadline.has_expired(time.monotonic(), (work, position)):
                break
            await asyncio.sleep(_POLL_S)
        self._log.seek(0)
        causes = "".join(deque(self._log, maxlen=3)) + advice
        raise SosError(
            f"the restore is unfinished, because it could not continue with {work}. Remove the "
            f"cause, and run the same command again\n{causes}".rstrip()
        )


@contextmanager
def private_store(
    paths: Sequence[str], listen: str, environment: Mapping[str, str]
) -> Iterator[PrivateStore]:
    """Serve during the block. The kernel ends the store if this process is killed."""
    host = "127.0.0.1"
    with socket.create_server((host, 0)) as one, socket.create_server((host, 0)) as other:
        s3, admin = (Address(host=host, port=each.getsockname()[1]) for each in (one, other))
    flags = (f"--listen={listen}", f"--s3={s3}", f"--admin={admin}", "--log-level=error")
    owner, as_owner = os.stat(paths[0]), dict[str, Any]()
    if files.is_root() and owner.st_uid != 0:
        as_owner = {"user": owner.st_uid, "group": owner.st_gid, "extra_groups": ()}
    with (
        tempfile.TemporaryFile("a+", encoding="utf-8", errors="replace") as log,
        subprocess.Popen(  # noqa: S603 - our own interpreter
            child_command("sos", "serve", *paths, *flags, "--log-format=text"),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            process_group=0,  # Ctrl-C must reach only the restore, which then stops the store.
            **as_owner,
        ) as process,
    ):
        try:
            yield PrivateStore(process, admin, log)
        finally:
            process.terminate()
