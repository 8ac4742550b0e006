"""Runs `sos serve` on the drives of an unfinished restore. That store accepts no S3 client."""

import os
import subprocess
import tempfile
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any, Final

from sos.base.errors import SosError, StartRefused
from sos.base.limits import EPHEMERAL_PORTS
from sos.config.drive_paths import INSIDE_RESTORE
from sos.host.filesystem import files
from sos.host.process.child import child_command
from sos.net.address import Address, is_loopback
from sos.net.binding import open_listener
from sos.node.drives.settings import PORTS_PER_DRIVE
from sos.tools.movers.private_store import PrivateStore, StoreFailed, private_addresses

# Other settings could change the restored data, as SOS_BUCKETS does, or expose it.
_INHERITED: Final = (
    "SOS_ALLOW_SHARED_DISKS",
    "SOS_CLUSTER_KEY",
    "SOS_MEMORY_BYTES",
    "SOS_GATEWAYS",
    "SOS_TEST_",
)
_PORT_STEP: Final = 200  # From the default, this skips the default admin port.


def free_node_address(first: Address, drive_count: int) -> Address:
    """Return ``first``, or the next address whose ports are free. Raises: StartRefused."""
    count = drive_count * PORTS_PER_DRIVE
    starts = range(first.port, EPHEMERAL_PORTS.start - count, _PORT_STEP)
    if is_loopback(str(first)):
        for start in starts:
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


@contextmanager
def private_store(
    paths: Sequence[str], listen: str, environment: Mapping[str, str]
) -> Iterator[PrivateStore]:
    """Serve during the block. The kernel ends the store if this process is killed."""
    flags = (f"--listen={listen}", "--log-level=error", "--log-format=text")
    owner = os.stat(paths[0])
    as_owner: dict[str, Any] = {}
    if files.is_root() and owner.st_uid != 0:
        as_owner = {"user": owner.st_uid, "group": owner.st_gid, "extra_groups": ()}
    with (
        private_addresses() as (s3, admin),
        tempfile.TemporaryFile("a+", encoding="utf-8", errors="replace") as log,
        subprocess.Popen(  # noqa: S603 - our own interpreter
            child_command("sos", "serve", *paths, *flags, f"--s3={s3}", f"--admin={admin}"),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            process_group=0,  # Ctrl-C must reach only the restore, which then stops the store.
            **as_owner,
        ) as process,
        closing(PrivateStore(process, admin)) as store,
    ):
        try:
            yield store
        except StoreFailed as error:
            log.seek(0)
            causes = "".join(deque(log, maxlen=3)) + store.advice
            raise SosError(
                f"the restore is unfinished, because it could not continue with {store.work}. "
                f"Remove the cause, and run the same command again\n{causes}".rstrip()
            ) from error
