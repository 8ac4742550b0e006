"""Runs the stores of a conversion. They accept no S3 client, and run no lifecycle rule."""

from __future__ import annotations

import shutil
import socket
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from sos.admin.client import AdminRefused, AdminUnreachable, request_json
from sos.admin.messages import JsonObject
from sos.base.errors import StartRefused
from sos.base.limits import MIB
from sos.base.progress_deadline import ProgressDeadline
from sos.cluster.health.drive_plan import REPLICAS
from sos.cluster.health.status_types import parse_status, work_position
from sos.config.loader import load as load_config
from sos.config.model import AdminConfig, Config, Provisioning
from sos.net.address import Address
from sos.node.launcher import PORT_FLAGS
from sos.node.modes import serve, serve_drives
from sos.tools.conversion.probes import start_child
from sos.tools.conversion.source import RunningStore

assert sys.platform == "linux"

_POLL_S: Final = 0.1
_STALL_S_MAX: Final = 600.0


class PrivateStore:
    def __init__(self, paths: Sequence[str], config: Config, flags: Mapping[str, str]) -> None:
        private = _private_config(config)
        self.running = RunningStore(private.admin.listen, config.secrets.root_secret_key)
        self._drive_count = len(paths)

        def load(path: str) -> Config:
            return replace(private, node=replace(private.node, data=path))

        def run() -> int:
            return serve_drives(paths, load, flags) if paths[1:] else serve(private, flags)

        self._process = start_child(run, "sos.store")

    def close(self) -> None:
        self._process.terminate()
        self._process.wait()

    def check_running(self) -> None:
        if (code := self._process.poll()) is not None:
            message = "the new store stopped: remove the cause, and start again to continue"
            raise StartRefused(message, exit_code=max(code, 1))

    def wait_ready(self) -> str:
        """Wait until every drive has joined, and return the cluster's id. Raises: StartRefused."""
        deadline = ProgressDeadline(time.monotonic(), _STALL_S_MAX)
        position: object = None
        while not deadline.has_expired(time.monotonic(), position):
            self.check_running()
            with suppress(AdminUnreachable, AdminRefused):
                status = request_json(self.running.admin, "GET", "/status")
                if _takes_copy(status, self._drive_count):
                    return str(status["cluster_id"])
                position = work_position(parse_status(status))
            time.sleep(_POLL_S)
        raise StartRefused("the new store did not become ready: check its drives, and start again")


@contextmanager
def scratch_store(path: Path, config: Config) -> Iterator[RunningStore]:
    """Run a small store with the keys and S3 settings of ``config``, and delete it afterwards."""
    plain = load_config({}, environment={"SOS_DATA": str(path), "SOS_SINGLE_PROCESS": "true"})
    small = replace(plain.test, disk_reserve_bytes=2 * MIB, journal_segment_bytes=MIB)
    scratch = replace(config, node=plain.node, membership=plain.membership, test=small)
    shutil.rmtree(path, ignore_errors=True)  # A killed conversion leaves it behind.
    try:
        with closing(PrivateStore([str(path)], scratch, PORT_FLAGS)) as store:
            store.wait_ready()
            yield store.running
    finally:
        shutil.rmtree(path, ignore_errors=True)


def _takes_copy(status: JsonObject, drive_count: int) -> bool:
    """Bodies that arrive before the scheme is active get replicas, for which there is no space."""
    if not status["ready"] or len(status["members"]) < drive_count:
        return False
    blobs = status["replication"]
    encodes = bool(blobs and blobs["encodes_on_arrival"] and not blobs["is_indexing"])
    return encodes or drive_count < REPLICAS


def _private_config(config: Config) -> Config:
    host = "127.0.0.1"
    with socket.create_server((host, 0)) as for_s3, socket.create_server((host, 0)) as for_admin:
        s3 = Address(host=host, port=for_s3.getsockname()[1])
        admin = Address(host=host, port=for_admin.getsockname()[1])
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
