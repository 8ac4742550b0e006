"""Reuses read transactions while a catalog does not change, so that reads write nothing.

LMDB notes the begin and the end of each read transaction in its mapped lock file. The periodic
reads of an idle node would make the kernel write that file to the disk twice a minute.
"""

import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

from sos.catalog.store.environment import Environment, Transaction, begin

# An open transaction stops the reuse of pages, so none is kept between frequent writes.
QUIET_CHECKS: Final = 8
_KEPT_MAX: Final = 4  # Views can be nested.


class IdleReaders:
    """The read transactions that one process keeps open. Any thread may use this."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # A finalizer can close a view at any time.
        self._version: tuple[Environment, int] | None = None
        self._quiet_checks = 0
        # Unused transactions that show ``_version``. None unless the catalog is idle.
        self._kept: list[Transaction] | None = None

    def check(self, environment: Environment) -> None:
        """Start or stop keeping transactions. Once called, call this at least once a second."""
        if (version := _version_of(environment)) != self._version:
            self.release()
            self._version = version
        self._quiet_checks += 1
        if self._quiet_checks == QUIET_CHECKS:
            self._kept = []

    def begin(self, environment: Environment) -> Transaction:
        """Return a read transaction that shows the last commit. Raises: LmdbError."""
        if self._kept is not None and _version_of(environment) != self._version:
            self.release()
        if (kept := self._kept) is None:
            return begin(environment)
        with self._lock:
            transaction = kept.pop() if kept else begin(environment)
        # LMDB counts a commit slightly before new transactions show it.
        if (environment, cast(Any, transaction).id()) != self._version:
            return transaction
        return cast(Transaction, _Borrowed(transaction, partial(self._keep, kept, transaction)))

    def release(self) -> None:
        """End the kept transactions. Those in use end with their views."""
        with self._lock:
            kept = self._kept
            self._kept = None
            self._version = None
            self._quiet_checks = 0
            while kept:
                kept.pop().abort()

    def _keep(self, kept: list[Transaction], transaction: Transaction) -> None:
        with self._lock:
            if kept is self._kept and len(kept) < _KEPT_MAX:
                kept.append(transaction)
            else:
                transaction.abort()


class _Borrowed:
    """A read transaction whose ``abort`` returns it to its owner."""

    def __init__(self, transaction: Transaction, give_back: Callable[[], None]) -> None:
        self.get = transaction.get
        self.cursor = transaction.cursor
        self._give_back: Callable[[], None] | None = give_back

    def abort(self) -> None:
        give_back = self._give_back
        self._give_back = None
        if give_back is not None:
            del self.get, self.cursor  # A closed view must not read.
            give_back()


def _version_of(environment: Environment) -> tuple[Environment, int]:
    return environment, environment.info()["last_txnid"]
