"""Runs `sos demo` as one node in one child process, where the supervisor cannot run."""

import os
import signal
import subprocess
import time
from typing import Final

from rich.console import Console

from sos.base.errors import StartRefused
from sos.cli.progress import READY, node_state
from sos.cli.trials.demo_running import READY_S_MAX, RunningDemo, Walk, exit_reason, wait_and_walk
from sos.cli.trials.demo_setup import PORT_FLAGS, demo_variables, preparing
from sos.config.loader import load
from sos.host.platform import needs_linux
from sos.host.process.child import child_command
from sos.host.process.detached import start_detached, stop_detached
from sos.host.process.signals import STOP_SIGNALS
from sos.net.binding import open_listener

_POLL_S: Final = 0.2  # On Windows, Ctrl-C interrupts a sleep, but not the wait for a process.
_STOP_S_MAX: Final = 30.0


class _SingleNode(RunningDemo):
    def __init__(self, variables: dict[str, str], console: Console) -> None:
        config = load({}, environment=variables)
        super().__init__([config], console)
        # The node's own refusal would advise the flags of `sos serve`.
        with (
            open_listener(config.s3.listen, purpose="S3", flag=PORT_FLAGS["s3"]),
            open_listener(config.admin.listen, purpose="administration", flag=PORT_FLAGS["admin"]),
        ):
            pass
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("SOS_")}
        self._variables = inherited | variables
        self.process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        with open(f"{self.configs[0].node.data}.log", "ab") as log:
            return start_detached(child_command("sos", "serve"), self._variables, output=log)

    def kill(self, number: int) -> None:
        assert number == 1
        self.process.kill()
        self.process.wait()

    def restart_node(self, number: int) -> None:
        assert number == 1
        if self.process.poll() is not None:
            self.process = self._start()

    def wait_ready(self, *numbers: int) -> None:
        assert numbers == (1,)
        end = time.monotonic() + READY_S_MAX
        while (state := node_state(self.configs[0].admin.listen, lambda: None)) != READY:
            self.sleep_while_running()
            if time.monotonic() > end:
                raise StartRefused(f"not ready within {READY_S_MAX:.0f} s: {state}")

    def sleep_while_running(self) -> None:
        """Sleep for a moment. Raises: StartRefused, if the node has exited."""
        time.sleep(_POLL_S)
        if (code := self.process.poll()) is not None:
            raise StartRefused(f"the node ended with {code}: {exit_reason(self.configs[0])}")


def run_node(
    console: Console, directory: str, s3_port: int, admin_port: int, walk: Walk | None
) -> int:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.default_int_handler)
    with preparing(directory, 1):
        (variables,) = demo_variables(1, directory, s3_port, admin_port)
        node = _SingleNode(variables, console)
    try:
        console.print(f"starting 1 node, data in {directory}", markup=False)
        console.print(needs_linux("a demo of several nodes"))
        code = wait_and_walk(node, walk)
        while code < 0:
            node.sleep_while_running()
    except KeyboardInterrupt:
        code = 0
    finally:
        stop_detached(node.process, _STOP_S_MAX)
    console.print("stopped")
    return code
