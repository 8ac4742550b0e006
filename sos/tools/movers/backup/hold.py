"""Keeps the cluster's garbage collection from deleting the blobs that a running backup needs.

The hold is a lease. If the backup stops renewing it, it expires, and garbage collection continues.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from sos.admin.client import (
    RESPONSE_S_MAX,
    AdminRefused,
    AdminResponse,
    AdminUnreachable,
    attempt,
    decode,
)
from sos.admin.messages import HOLD_LEASE_S
from sos.admin.operations.backups import (
    BEGIN_HOLD,
    COMPLETE_BACKUP,
    NARROW_HOLD,
    RELEASE_HOLD,
    RENEW_HOLD,
    ExistingHold,
    FinishedBackup,
    HeldSnapshot,
    NewHold,
)
from sos.admin.operations.declaration import Operation
from sos.base.errors import SosError
from sos.net.address import Address

_RENEWALS_PER_LEASE: Final = 10
_BEGIN_S_MAX: Final = 10.0  # Longer than an election takes.
_REPLACE_S_MAX: Final = 75.0  # Longer than the restart of a single node takes.
_RELEASE_S_MAX: Final = 3.0  # Ctrl-C waits for this. An unreleased hold expires.
_RETRY_S: Final = 0.25


class HoldLost(SosError):
    """The hold expired or could not be renewed, so the backup must not complete."""

    def __init__(self, cause: object) -> None:
        super().__init__(
            f"the backup lost its hold on garbage collection ({cause}): run it again to resume"
        )


class _Nodes:
    """Sends signed requests to the node that answered last, or else to the others in turn."""

    def __init__(self, admins: Sequence[Address], root_secret_key: str) -> None:
        self._admins = deque(admins)
        self._secret = root_secret_key

    async def post[Body, Reply](
        self,
        operation: Operation[Body, Reply],
        body: Body,
        *,
        within_s: float,
        response_s: float = RESPONSE_S_MAX,
    ) -> Reply:
        """Retry until ``within_s`` has passed and every node was tried.

        Each attempt may take ``response_s``, even beyond ``within_s``. A node that waits for a disk
        therefore gets more time than a node that refuses the connection.

        Raises: AdminRefused; AdminUnreachable, if no node could carry out the request.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + within_s
        while True:
            for admin in list(self._admins):
                try:
                    return await asyncio.to_thread(self._post, admin, operation, body, response_s)
                except AdminUnreachable as error:
                    failure = error
                    self._admins.rotate(-1)
            if loop.time() >= deadline:
                raise failure
            await asyncio.sleep(_RETRY_S)

    def _post[Body, Reply](
        self, admin: Address, operation: Operation[Body, Reply], body: Body, timeout_s: float
    ) -> Reply:
        response = attempt(admin, self._secret, operation, body, timeout_s)
        if response.status != 200:
            raise _error_of(admin, response)
        return decode(response.body, operation.reply)


def _error_of(admin: Address, response: AdminResponse) -> SosError:
    kind = AdminUnreachable if response.status >= 500 or response.status == 429 else AdminRefused
    return kind(response.describe(admin))


class Hold:
    """A hold that keeps every blob which was referenced at or after log ``index``."""

    def __init__(self, nodes: _Nodes, *, hold_id: str, index: int, lease_s: int) -> None:
        self.index = index
        self._nodes = nodes
        self._id = hold_id
        self._lease_s = lease_s
        self._has_ended = False
        self._is_narrow = False

    async def narrow(self, snapshot_index: int) -> None:
        """Keep only the blobs of this snapshot. Raises: HoldLost."""
        self._is_narrow = True
        body = HeldSnapshot(hold=self._id, index=snapshot_index)
        try:
            await self._nodes.post(NARROW_HOLD, body, within_s=self._lease_s)
        except (AdminRefused, AdminUnreachable) as error:
            raise HoldLost(error) from error

    async def cover_next_snapshot(self) -> None:
        """Replace the hold if it was narrowed to an earlier snapshot. Raises: HoldLost.

        A narrowed hold does not keep the blobs that were written after its snapshot.
        """
        if not self._is_narrow:
            return
        body = NewHold(self._lease_s)
        try:
            begun = await self._nodes.post(BEGIN_HOLD, body, within_s=_REPLACE_S_MAX)
        except (AdminRefused, AdminUnreachable) as error:
            raise HoldLost(error) from error
        replaced = self._id
        self._id = begun.hold
        self.index = begun.index
        self._is_narrow = False
        await self._abort(replaced)

    async def confirm(self) -> None:
        """Renew the hold, which proves that it was never lost. Raises: HoldLost.

        Call this after the last body was read, and before writing the manifest.
        """
        hold_id = self._id
        try:
            await self._nodes.post(RENEW_HOLD, ExistingHold(hold=hold_id), within_s=self._lease_s)
        except (AdminRefused, AdminUnreachable) as error:
            # A renewal can overlap with the end or the replacement of the hold.
            if not self._has_ended and hold_id == self._id:
                raise HoldLost(error) from error

    async def complete(self, *, index: int, size_bytes: int) -> None:
        """End the hold and record the backup in the cluster, once the manifest is durable.

        Raises: AdminRefused, AdminUnreachable. The backup is complete nevertheless.
        """
        self._has_ended = True
        body = FinishedBackup(hold=self._id, index=index, size_bytes=size_bytes)
        await self._nodes.post(COMPLETE_BACKUP, body, within_s=self._lease_s)

    async def release(self) -> None:
        """Try to end the hold without recording a backup, unless it has ended."""
        if not self._has_ended:
            self._has_ended = True
            await self._abort(self._id)

    async def _abort(self, hold_id: str) -> None:
        with suppress(AdminRefused, AdminUnreachable):
            await self._nodes.post(
                RELEASE_HOLD,
                ExistingHold(hold=hold_id),
                within_s=_RELEASE_S_MAX,
                response_s=_RELEASE_S_MAX,
            )

    async def renew_until_lost(self) -> HoldLost:
        """Renew the hold periodically, and return the error of the first renewal that fails."""
        while True:
            await asyncio.sleep(self._lease_s / _RENEWALS_PER_LEASE)
            try:
                await self.confirm()
            except HoldLost as error:
                return error


@asynccontextmanager
async def hold_garbage(
    admins: Sequence[Address], root_secret_key: str, *, lease_s: int = HOLD_LEASE_S
) -> AsyncIterator[Hold]:
    """Hold garbage collection for the block, and renew the hold through any of ``admins``.

    Take the snapshot inside the block. If the hold is lost, the block is cancelled.

    Raises: HoldLost; AdminRefused or AdminUnreachable, if the hold cannot begin.
    """
    nodes = _Nodes(admins, root_secret_key)
    begun = await nodes.post(BEGIN_HOLD, NewHold(lease_s), within_s=_BEGIN_S_MAX)
    hold = Hold(nodes, hold_id=begun.hold, index=begun.index, lease_s=lease_s)
    # Unlike a task group, a timeout cancels the block without wrapping the block's own errors.
    scope = asyncio.timeout(None)

    async def watch() -> HoldLost:
        error = await hold.renew_until_lost()
        scope.reschedule(0)
        return error

    watcher = asyncio.create_task(watch())
    try:
        async with scope:
            yield hold
    except TimeoutError:
        if not scope.expired():
            raise
        lost = watcher.result()
        raise lost from lost.__cause__
    finally:
        watcher.cancel()
        await hold.release()
