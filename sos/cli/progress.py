"""Progress output for long commands: one live line on a terminal, and plain lines elsewhere."""

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from rich.console import Console

from sos.admin.client import AdminUnreachable, WaitingForDiskSpace, send_request
from sos.admin.operations.public import STATUS_PATH
from sos.base.errors import StartRefused
from sos.base.names.node_id import name_of
from sos.cli.live_display import LiveLine
from sos.net.address import Address
from sos.tools.transfer.meter import Meter

READY: Final = "ready"
_POLL_S: Final = 0.05
_ANSWER_S_MAX: Final = 5.0  # /status runs a read barrier, which may wait for a leader.
_REFRESH_S: Final = 0.02
_TRANSFER_REFRESH_S: Final = 0.25
_TRANSFER_LOG_S: Final = 5.0  # A transfer can take hours, and its output often goes to a log.


class Watched(Struct, frozen=True):
    """A node whose startup is being watched."""

    name: str
    admin: Address
    ended: Callable[[], str | None]  # Why the node's processes have exited, or None while they run.


class StartupProgress:
    """Waits until nodes are ready, and shows what each is waiting for."""

    def __init__(self, console: Console) -> None:
        self._console = console

    def wait_ready(self, nodes: Sequence[Watched], deadline_s: float) -> None:
        """Wait until each node serves linearizable requests. Raises: StartRefused on timeout."""
        states = {node.name: "starting" for node in nodes}
        done = threading.Event()
        for node in nodes:
            threading.Thread(target=_watch, args=(node, states, done), daemon=True).start()
        try:
            self._show_until_ready(states, deadline_s)
        finally:
            done.set()

    def _show_until_ready(self, states: Mapping[str, str], deadline_s: float) -> None:
        started = time.monotonic()
        with LiveLine(self._console) as line:
            while waits := _waits(states):
                if time.monotonic() - started > deadline_s:
                    raise StartRefused(f"not ready within {deadline_s:.0f} s: {waits}")
                line.show(waits)
                time.sleep(_REFRESH_S)


class TransferProgress:
    """Shows a ``Meter`` on stderr, from a thread: ``with TransferProgress() as meter``."""

    def __init__(self) -> None:
        self._meter = Meter()
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._show, daemon=True)

    def __enter__(self) -> Meter:
        self._thread.start()
        return self._meter

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._thread.join()

    def _show(self) -> None:
        console = Console(stderr=True, highlight=False)
        interval_s = _TRANSFER_REFRESH_S if console.is_terminal else _TRANSFER_LOG_S
        with LiveLine(console) as line:
            while not self._done.wait(interval_s):
                line.show(self._meter.describe())


def _waits(states: Mapping[str, str]) -> str:
    """Describe the nodes that are not ready, grouped by state."""
    names: dict[str, list[str]] = {}
    for name, state in states.items():
        if state != READY:
            names.setdefault(state, []).append(name)
    return "; ".join(f"{', '.join(who)} {state}" for state, who in names.items())


def _watch(node: Watched, states: dict[str, str], done: threading.Event) -> None:
    """Poll one node into ``states``. Each node has a thread, because it may respond slowly."""
    while not done.is_set():
        states[node.name] = node_state(node.admin, node.ended)
        if states[node.name] == READY:
            return
        done.wait(_POLL_S)


def node_state(admin: Address, ended: Callable[[], str | None]) -> str:
    """``READY``, or a short description of the node's state."""
    why = ended()
    if why is not None:
        return why
    try:
        answer = send_request(admin, "GET", STATUS_PATH, timeout_s=_ANSWER_S_MAX)
    except WaitingForDiskSpace:
        return "waiting for room on the disk"
    except AdminUnreachable:
        return "starting"
    body = answer.body
    if answer.status != 200 or not isinstance(body, dict):
        return f"answers {answer.status}"
    if body["ready"]:
        return READY
    if body["cluster_id"] is None:
        return ", ".join(body.get("waiting", [])) or "forming the cluster"
    if body["leader"] is None:
        return "waiting for a leader"
    return f"catching up (leader: {name_of(str(body['leader']))})"
