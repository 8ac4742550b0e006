"""Runs a call that may hang, such as a name lookup, in a thread that the caller can abandon.

A thread pool would wait for that thread on exit.
"""

import threading
from collections.abc import Callable


class BackgroundCall[T]:
    """Starts ``call`` in a daemon thread. That thread runs ``on_done`` afterwards."""

    def __init__(self, call: Callable[[], T], on_done: Callable[[], None] | None = None) -> None:
        self._done = threading.Event()
        self._error: BaseException | None = None
        threading.Thread(target=self._run, args=(call, on_done), daemon=True).start()

    @property
    def is_done(self) -> bool:
        return self._done.is_set()

    def wait(self, timeout_s: float) -> bool:
        """Return whether the call has ended within ``timeout_s``."""
        return self._done.wait(timeout_s)

    def result(self) -> T:
        """Return the value of the ended call, or raise its error."""
        assert self.is_done
        if self._error is not None:
            raise self._error
        return self._value

    def _run(self, call: Callable[[], T], on_done: Callable[[], None] | None) -> None:
        try:
            self._value = call()
        except BaseException as error:  # noqa: BLE001 - ``result`` raises it
            self._error = error
        self._done.set()
        if on_done is not None:
            on_done()
