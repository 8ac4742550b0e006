"""Runs the stores of a conversion. They accept no S3 client, and run no lifecycle rule."""

import asyncio
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from copy import replace
from functools import partial
from pathlib import Path
from typing import Final

from sos.base.limits import MIB
from sos.config.loader import load as load_config
from sos.config.model import AdminConfig, Config, Provisioning
from sos.net.address import Address
from sos.node.modes import serve, serve_drives
from sos.node.startup.launcher import PORT_FLAGS
from sos.status.drive_plan import REPLICAS
from sos.status.status_types import ClusterStatus
from sos.tools.movers.conversion.probes import start_child
from sos.tools.movers.conversion.source import RunningStore
from sos.tools.movers.private_store import PrivateStore, private_addresses

assert sys.platform == "linux"

_STALL_S_MAX: Final = 600.0


@contextmanager
def ready_store(
    paths: Sequence[str], config: Config, flags: Mapping[str, str]
) -> Iterator[tuple[PrivateStore, ClusterStatus]]:
    """Yield the store and its status once every drive has joined. Raises: StartRefused."""
    with private_addresses() as (s3, admin):
        run = partial(_serve, paths, _private_config(config, s3, admin), flags)
        with closing(PrivateStore(start_child(run, "sos.store"), admin, _STALL_S_MAX)) as store:
            status = asyncio.run(store.wait(partial(_remaining_start, len(paths))))
            yield store, status


@contextmanager
def scratch_store(path: Path, config: Config) -> Iterator[RunningStore]:
    """Run a small store with the keys and S3 settings of ``config``, and delete it afterwards."""
    plain = load_config({}, environment={"SOS_DATA": str(path), "SOS_SINGLE_PROCESS": "true"})
    small = replace(plain.test, disk_reserve_bytes=2 * MIB, journal_segment_bytes=MIB)
    scratch = replace(config, node=plain.node, membership=plain.membership, test=small)
    shutil.rmtree(path, ignore_errors=True)  # A killed conversion leaves it behind.
    try:
        with ready_store([str(path)], scratch, PORT_FLAGS) as (store, _):
            yield RunningStore(store.admin, config.secrets.root_secret_key)
    finally:
        shutil.rmtree(path, ignore_errors=True)


def _serve(paths: Sequence[str], config: Config, flags: Mapping[str, str]) -> int:
    def load(path: str) -> Config:
        return replace(config, node=replace(config.node, data=path))

    return serve_drives(paths, load, flags) if paths[1:] else serve(config, flags)


def _remaining_start(drive_count: int, status: ClusterStatus) -> str:
    """Describe what the store must still do before the copy starts, or return "".

    The copy waits for erasure coding. Earlier bodies would be stored as replicas, which need more
    space than the estimate allows for.
    """
    if not status.ready or len(status.members) < drive_count:
        return "joining the drives"
    blobs = status.replication
    encodes = blobs and blobs.encodes_on_arrival and not blobs.is_indexing
    return "" if encodes or drive_count < REPLICAS else "activating erasure coding"


def _private_config(config: Config, s3: Address, admin: Address) -> Config:
    assert config.provisioning is not None
    encrypts = config.provisioning.encrypts_by_default
    return replace(
        config,
        is_converting=True,
        warnings=(),
        node=replace(config.node, https=False),
        s3=replace(config.s3, listen=s3, website=None, buckets=(), tls_cert="", tls_key=""),
        admin=AdminConfig(listen=admin),
        log=replace(config.log, level="error"),  # Scripts wait for the line that says "ready".
        # A default bucket would take the place of MinIO's bucket, without its settings.
        provisioning=Provisioning(
            buckets={}, encrypts_by_default=encrypts, webhooks=config.provisioning.webhooks
        ),
    )
