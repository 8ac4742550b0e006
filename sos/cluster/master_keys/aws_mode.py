"""Records that this node runs in AWS mode (see ``sos.catalog.schema.security.aws_mode``)."""

import asyncio
import os
from contextlib import suppress
from typing import Final

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.reporting.telemetry import log
from sos.catalog.rules.security.aws_mode import has_run_in_aws_mode
from sos.catalog.schema.security.aws_mode import RecordAwsMode
from sos.cluster.local_member import LocalMember
from sos.config.drive_paths import INSIDE_RESTORE
from sos.config.model import Config

_POLL_S: Final = 0.2


class AwsModeRecorder:
    """Runs on every member, because their modes can differ, and each one serves clients."""

    def __init__(self, member: LocalMember, config: Config) -> None:
        self._member = member
        # The store that a restore runs serves no client, and lacks the operator's settings.
        is_aws_mode = config.s3.compat == "aws" and INSIDE_RESTORE not in os.environ
        self._is_needed = is_aws_mode and bool(config.secrets.master_key)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        if self._is_needed:
            self._task = self._member.start_task(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        while True:
            with suppress(Unavailable, OutcomeUnknown):
                if await self.record():
                    return
            await self._member.consensus.ticker.sleep(_POLL_S)

    async def record(self) -> bool:
        """Commit the record if it is due. Return False if the feature level is still too low.

        Raises: Unavailable, OutcomeUnknown.
        """
        with self._member.store.view() as view:
            if not self._is_needed or has_run_in_aws_mode(view):
                return True
            if view.level() < LEVEL_SAFE_DEFAULTS:
                return False
        await self._member.propose(RecordAwsMode())
        why = "in MinIO mode, anonymous access to aws:kms objects now needs --s3-anonymous-kms"
        log.info("cluster.aws_mode.recorded", why=why)
        return True
