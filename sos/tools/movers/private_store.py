"""A store that a restore or a conversion runs for itself. It accepts no S3 client."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from sos.admin.client import AdminRefused, AdminUnreachable, request_json
from sos.admin.operations.public import STATUS_PATH
from sos.base.errors import StartRefused
from sos.base.timing.progress_deadline import STALL_S_MAX, ProgressDeadline
from sos.host.process.fork import Process
from sos.net.address import Address
from sos.net.binding import reserved_port
from sos.status.status_types import ClusterStatus, parse_status, work_position

_HOST: Final = "127.0.0.1"
_POLL_S: Final = 0.2


class StoreFailed(StartRefused):
    """The store has stopped, or makes no progress."""


@contextmanager
def private_addresses() -> Iterator[tuple[Address, Address]]:
    """Reserve addresses for the S3 port and the admin port."""
    with reserved_port(_HOST) as s3, reserved_port(_HOST) as admin:
        yield Address(host=_HOST, port=s3), Address(host=_HOST, port=admin)


class PrivateStore:
    """``work`` and ``advice`` describe the last status that ``wait`` has seen."""

    def __init__(self, process: Process, admin: Address, stall_s: float = STALL_S_MAX) -> None:
        self._process = process
        self._stall_s = stall_s
        self.admin = admin
        self.work = ""
        self.advice = ""

    def close(self) -> None:
        self._process.terminate()
        self._process.wait()

    def check_running(self) -> None:
        if (code := self._process.poll()) is not None:
            message = "the new store stopped: remove the cause, and start again to continue"
            raise StoreFailed(message, exit_code=max(code, 1))

    async def wait(
        self, remaining: Callable[[ClusterStatus], str], show: Callable[[str], None] | None = None
    ) -> ClusterStatus:
        """Return the first status for which ``remaining`` names no work. Raises: StoreFailed."""
        self.work = "starting the drives"
        shown = ""
        position: object = None
        deadline = ProgressDeadline(time.monotonic(), self._stall_s)
        while not deadline.has_expired(time.monotonic(), (self.work, position)):
            self.check_running()
            with suppress(AdminUnreachable, AdminRefused):
                document = await asyncio.to_thread(request_json, self.admin, "GET", STATUS_PATH)
                status = parse_status(document)
                if isinstance(status, ClusterStatus):
                    self.work = remaining(status)
                    if not self.work:
                        return status
                self.advice = status.advice
                position = work_position(status)
            if show and self.work != shown:
                shown = self.work
                show(shown)
            await asyncio.sleep(_POLL_S)
        raise StoreFailed("the new store did not become ready: check its drives, and start again")
