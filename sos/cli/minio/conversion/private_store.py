"""Runs the store that receives the copy. It accepts no S3 client, and runs no lifecycle rule."""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from sos.admin.client import AdminRefused, AdminUnreachable, request_json
from sos.base.errors import StartRefused
from sos.cli.minio.conversion.probes import start_child
from sos.config.model import AdminConfig, Config, Provisioning
from sos.net.address import Address
from sos.node.modes import serve, serve_drives

assert sys.platform == "linux"

_POLL_S: Final = 0.1
_START_S_MAX: Final = 600.0


class PrivateStore:
    def __init__(self, paths: Sequence[str], config: Config, flags: Mapping[str, str]) -> None:
        private = _private_config(config)
        self.admin = private.admin.listen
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

    def wait_ready(self) -> None:
        """Wait until every drive has joined. Raises: StartRefused."""
        deadline = time.monotonic() + _START_S_MAX
        while time.monotonic() < deadline:
            self.check_running()
            with suppress(AdminUnreachable, AdminRefused):
                status = request_json(self.admin, "GET", "/status")
                if status["ready"] and len(status["members"]) >= self._drive_count:
                    return
            time.sleep(_POLL_S)
        raise StartRefused("the new store did not become ready: check its drives, and start again")


def _private_config(config: Config) -> Config:
    host = "127.0.0.1"
    with socket.create_server((host, 0)) as one, socket.create_server((host, 0)) as other:
        s3, admin = (Address(host=host, port=each.getsockname()[1]) for each in (one, other))
    assert config.provisioning is not None
    encrypts = config.provisioning.encrypts_by_default
    return replace(
        config,
        is_converting=True,
        warnings=(),
        node=replace(config.node, https=False),
        s3=replace(config.s3, listen=s3, buckets=(), tls_cert="", tls_key=""),
        admin=AdminConfig(listen=admin),
        log=replace(config.log, level="error"),  # Scripts wait for the line that says "ready".
        # A default bucket would take the place of MinIO's bucket, without its settings.
        provisioning=Provisioning(buckets={}, encrypts_by_default=encrypts, webhooks=()),
    )
