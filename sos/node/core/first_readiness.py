"""The last steps of a core's start: provisioning, ``--buckets`` and the announcement."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from sos.base.errors import Conflict, OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.cluster.local_member import LocalMember
from sos.config.model import Config
from sos.config.root_keys_file import RootPair
from sos.node.core.drive_defaults import apply_drive_defaults
from sos.node.core.gateway_state import GatewayState
from sos.node.core.provisioner import Provisioner
from sos.node.startup.banner import console_url, print_banner, s3_url
from sos.node.supervision import systemd

_POLL_S_MIN: Final = 0.02
_POLL_S_MAX: Final = 0.25


class FirstReadiness:
    """Waits until the node can serve, creates the configured buckets, and announces the node.

    The admin port reports the node as ready only once ``has_buckets`` is true.
    """

    def __init__(
        self,
        member: LocalMember,
        *,
        config: Config,
        clock: Clock,
        ensure_bucket: Callable[[str], Awaitable[bool]],
        provisioner: Provisioner,
        gateway_state: GatewayState,
    ) -> None:
        """``ensure_bucket`` creates a bucket unless it exists, and returns whether it is new."""
        self._member = member
        self._config = config
        self._ensure_bucket = ensure_bucket
        self._provisioner = provisioner
        self._gateway_state = gateway_state
        self._unapplied = config.provisioning
        self._missing = list(config.s3.buckets)
        self._seldom = RateLimitedLog(clock)
        self._task: asyncio.Task[None] | None = None

    @property
    def has_buckets(self) -> bool:
        return not self._missing and self._unapplied is None

    def start(self) -> None:
        self._task = self._member.start_task(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        delay_s = _POLL_S_MIN
        while (root := await self._attempt()) is None:
            await asyncio.sleep(delay_s)
            delay_s = min(delay_s * 1.1, _POLL_S_MAX)
        log.info("core.ready", s3=s3_url(self._config), console=console_url(self._config))
        if self._config.provisioning and not self._config.is_converting:
            # Test libraries wait for this text, which MinIO prints once it serves.
            log.info("core.minio.ready", text=f"API: {s3_url(self._config)}")
        systemd.report_core_started(self._config)
        print_banner(self._config, root, self._member.drives())
        await asyncio.gather(self._apply_drive_defaults(), self._provisioner.complete())

    async def _apply_drive_defaults(self) -> None:
        if self._config.drive:
            await apply_drive_defaults(self._member, self._config.drive.count)
        elif self._config.hosts:
            await apply_drive_defaults(self._member, len(self._config.hosts))

    async def _attempt(self) -> RootPair | None:
        """Return the root keys if the node serves and has its buckets, or None to try again."""
        member = self._member
        if member.leader is None:
            return None
        try:
            if self._unapplied is not None:
                await self._provisioner.apply(self._unapplied, self._config)
                self._unapplied = None
                self._gateway_state.announce_provisioned()
            if not await member.is_ready():
                return None
            while self._missing:
                if await self._ensure_bucket(self._missing[0]):
                    log.info("core.bucket.created", bucket=self._missing[0])
                del self._missing[0]
            with member.store.view() as view:
                root = with_plain_secret(view.root_key(), member.master_keys.wrapper)
        except (Unavailable, OutcomeUnknown, Conflict) as error:
            self._seldom.warning("core.ready.delayed", "", buckets=self._missing, why=str(error))
            return None
        return RootPair(root.access_key, root.secret_key)
