"""Keeps a core's credentials equal to its key state and to the operator's certificate files."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Final

from sos.base.concurrency import SerialTask
from sos.base.crypto.cipher import validity
from sos.base.errors import StartRefused
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.text.times import format_time
from sos.base.timing.clock import Clock, IdSource
from sos.cluster.node_tls.key_file import KeyFile
from sos.cluster.node_tls.key_state import ClusterKey, KeyState
from sos.config.master_key import MasterKeys
from sos.config.model import Config, NodeConfig
from sos.host.storage.disk_interface import Disk
from sos.net.local_ports import LocalPorts
from sos.net.mutual_tls import check_certificates, read_certificates
from sos.net.tls_state import Certificates, TlsState
from sos.peer.credentials import NodeCredentials, tls_off_refusal

UPDATE_KEY_ADVICE: Final = "put the new key into SOS_CLUSTER_KEY or the --cluster-key-file"
_POLL_S: Final = 2.0
_RENEW_WITHIN: Final = timedelta(days=14)


class CertificateFiles:
    """The operator's certificates. Invalid files are reported, and the last valid ones stay."""

    def __init__(self, node: NodeConfig, clock: Clock) -> None:
        """Raises: StartRefused."""
        self._paths = (node.tls_ca, node.tls_cert, node.tls_key)
        self._clock = clock
        self._checked_s = clock.monotonic()
        self._problem = ""
        try:
            self._use(read_certificates(*self._paths))
        except ValueError as error:
            raise StartRefused(str(error)) from error

    def reload(self) -> None:
        """Use the files if they have changed and are valid."""
        if self._clock.monotonic() - self._checked_s < _POLL_S:
            return
        self._checked_s = self._clock.monotonic()
        problem = ""
        try:
            if (found := read_certificates(*self._paths)) != self.current:
                self._use(found)
                log.info("node_tls.reloaded", certificate=self._paths[1])
        except ValueError as error:
            if (problem := str(error)) != self._problem:
                log.error("node_tls.kept", reason=problem)
        self._problem = problem

    @property
    def expires_s(self) -> float:
        """The Unix time at which the certificate in use expires."""
        return self._end.timestamp()

    def warnings(self) -> list[str]:
        found = []
        if self._problem:
            found.append(f"{self._problem}; fix these files: until then, this node cannot restart")
        left = self._end - datetime.fromtimestamp(self._clock.wall_ms() / 1000, UTC)
        # Renewal tools act when about a third of the lifetime is left, whether it is hours or a
        # year.
        if left <= min(_RENEW_WITHIN, (self._end - self._begin) / 10):
            found.append(
                f"--node-tls-cert {self._paths[1]} {'expires' if left > timedelta() else 'expired'}"
                f" at {format_time(self._end.timestamp() * 1000)}: replace it, or peers refuse "
                "this node's new connections"
            )
        return found

    def _use(self, certificates: Certificates) -> None:
        check_certificates(certificates)
        if (period := validity(certificates.chain)) is None:
            raise ValueError(f"--node-tls-cert {self._paths[1]}: malformed certificate")
        self.current = certificates
        self._begin, self._end = period


def open_key_file(
    config: Config, disk: Disk, key_memory: memoryview | None = None
) -> tuple[KeyFile, KeyState]:
    """Return the node's key file and its state, if the settings allow a start with that state.

    Nothing is written. Raises: StartRefused, NewerFormat, OSError.
    """
    wrapper = MasterKeys.of(config.secrets, key_memory)
    file = KeyFile(disk, config.node.data, given=config.secrets.cluster_key, wrapper=wrapper)
    state = file.load()
    check_opt_out(state, is_enabled=config.node.tls == "on")
    return file, state


def check_opt_out(state: KeyState, *, is_enabled: bool) -> None:
    """Raise StartRefused if the node has turned off the TLS that ``state`` requires."""
    if state.is_required and not is_enabled:
        raise tls_off_refusal()


class LocalTls:
    """This node's key state, and the ``credentials`` that follow from it."""

    def __init__(
        self,
        config: Config,
        *,
        disk: Disk,
        clock: Clock,
        ids: IdSource,
        local_ports: LocalPorts | None = None,
        key_memory: memoryview | None = None,
    ) -> None:
        """Raises: StartRefused, NewerFormat, OSError."""
        node = config.node
        secrets = config.secrets
        self._is_enabled = node.tls == "on"
        self._given = ClusterKey(secrets.cluster_key)
        # A single node may have no cluster key. A random key then admits no peer.
        self._random_key = b"" if secrets.cluster_key else ids.random_bytes(32)
        self._seldom = RateLimitedLog(clock)
        self.certificates = CertificateFiles(node, clock) if node.tls_cert else None
        self._file, self.state = open_key_file(config, disk, key_memory)
        self.stored = self.state  # A restart would find this state.
        self.saving: Final = SerialTask()
        # This follows ``state`` once the attempt to store it has ended.
        self.is_required = self.state.is_required
        self.credentials = NodeCredentials(self._tls_state(), local_ports)
        self._warn_of_outdated_settings()

    def cluster_key(self) -> str:
        """Return the key in use, or "" on a single node that has none."""
        return self.state.current.text

    @property
    def are_settings_outdated(self) -> bool:
        """Whether a rotation has replaced the key in this node's settings."""
        return bool(self._given.text) and self._given.digest != self.state.current.digest

    def adopt_first_key(self, text: str, cluster_id: str) -> None:
        """Store a key for a node whose settings have none, as if a rotation had delivered it."""
        assert not self.cluster_key()
        key = ClusterKey(text)
        former = (self._given.digest,)
        state = KeyState(current=key, former=former, is_required=True, cluster_id=cluster_id)
        with self._storing(state):  # Raft does not run yet, so blocking the event loop is harmless.
            self._file.store(state)
        self.adopt(state)

    def adopt(self, state: KeyState) -> None:
        """Use ``state``, and store it in the background. Call this periodically.

        A rotation advances on ``stored``, so peers still trust the keys that a restart would find.

        Raises: StartRefused.
        """
        old = self.state
        self.state = state
        check_opt_out(state, is_enabled=self._is_enabled)
        self.saving.request(self._save)
        if self.certificates is not None:
            self.certificates.reload()
        self.credentials.update(self._tls_state())
        if state.current.digest != old.current.digest:
            log.info("node_tls.key.switched", rotation=state.current.rotation)
            self._warn_of_outdated_settings()

    def warnings(self) -> list[str]:
        return [] if self.certificates is None else self.certificates.warnings()

    async def _save(self) -> None:
        state = self.state
        with self._storing(state):
            if (content := self._file.changed_content(state)) is not None:
                await asyncio.to_thread(self._file.write, content)

    @contextmanager
    def _storing(self, state: KeyState) -> Iterator[None]:
        try:
            yield
            self.stored = state
        except OSError as error:  # A rotation waits until a later attempt succeeds.
            self._seldom.warning("node_tls.file.unsaved", "", why=str(error))
        if state.is_required and not self.is_required:
            log.info("node_tls.required")
        self.is_required = state.is_required

    def _tls_state(self) -> TlsState:
        return TlsState(
            keys=tuple(key.text.encode() or self._random_key for key in self.state.trusted),
            is_enabled=self._is_enabled,
            is_required=self.state.is_required,
            certificates=None if self.certificates is None else self.certificates.current,
        )

    def _warn_of_outdated_settings(self) -> None:
        if self.are_settings_outdated:
            log.warning(
                "node_tls.key.outdated",
                why="the cluster key was rotated, and this node uses the new key from its data "
                f"directory: {UPDATE_KEY_ADVICE}",
            )
