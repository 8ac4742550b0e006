"""Polls a trace in a thread, so that a slow output does not let the trace expire."""

import queue
import threading
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from sos.admin.client import AdminRefused, AdminUnreachable, attempt, check_own_key, decode
from sos.admin.operations.trace import POLL_TRACE, StrictPoll, TracePage
from sos.base.errors import SosError
from sos.base.reporting.trace import LEASE_S
from sos.base.timing.backoff import Backoff
from sos.net.address import Address

_PAGES_MAX: Final = 8
_RESPONSE_S_MAX: Final = LEASE_S / 2  # Another node can then take over within the lease.
_FIRST_PAUSE_S: Final = 0.1
_PAUSE_S_MAX: Final = 2.0
_STOP_S_MAX: Final = 1.5


class Poller:
    """Polls the first of ``admins`` that answers, from now until ``close``."""

    def __init__(self, admins: Sequence[Address], root_secret_key: str, poll: StrictPoll) -> None:
        self._admins = deque(admins)
        self._root_secret_key = root_secret_key
        self._poll = poll
        self._results: queue.Queue[TracePage | str | Exception] = queue.Queue(_PAGES_MAX)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def take(self, timeout_s: float) -> TracePage | str | None:
        """Return the next page or note, if any. Raises: the error that ended the polling."""
        try:
            result = self._results.get(timeout=timeout_s)
        except queue.Empty:
            return None
        if isinstance(result, Exception):
            raise result
        return result

    def close(self) -> None:
        """Stop the trace on the nodes. If that takes too long, the lease ends it."""
        self._closed.set()
        self._thread.join(_STOP_S_MAX)

    def _run(self) -> None:
        try:
            self._results.put(self._ask_any())  # Not retried: the address may be wrong.
            while not self._closed.is_set():
                self._poll_once()
        except Exception as error:  # noqa: BLE001 - the main thread raises it
            self._results.put(error)
        else:
            with suppress(SosError):
                self._ask(msgspec.structs.replace(self._poll, stop=True))

    def _poll_once(self) -> None:
        """Queue one page, however long the nodes are unreachable."""
        backoff = Backoff(_FIRST_PAUSE_S, _PAUSE_S_MAX)
        is_reconnecting = False
        while not self._closed.is_set():
            try:
                page = self._ask_any()
            except AdminUnreachable:
                if not is_reconnecting:
                    self._results.put(f"the node at {self._admins[0]} is unavailable; reconnecting")
                is_reconnecting = True
                self._closed.wait(backoff.next_pause_s())
                continue
            if is_reconnecting:
                self._results.put("reconnected")
            with suppress(queue.Full):  # The counters of a later page reveal the loss.
                self._results.put_nowait(page)
            return

    def _ask_any(self) -> TracePage:
        """Try each node once. Raises: AdminUnreachable, AdminRefused."""
        for _ in range(len(self._admins) - 1):
            with suppress(AdminUnreachable):
                return self._ask(self._poll)
            self._admins.rotate(-1)
        return self._ask(self._poll)

    def _ask(self, poll: StrictPoll) -> TracePage:
        admin = self._admins[0]
        response = attempt(admin, self._root_secret_key, POLL_TRACE, poll, _RESPONSE_S_MAX)
        if response.status == 200:
            return decode(response.body, POLL_TRACE.reply)
        check_own_key(response, admin, self._root_secret_key)
        failure = AdminUnreachable if response.status >= 500 else AdminRefused
        raise failure(response.describe(admin))
