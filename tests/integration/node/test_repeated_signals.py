"""A launcher such as uvx repeats the signal that its process group has received."""

import os
import signal
import sys
import time
from pathlib import Path

from tests.support.platforms.installation import Installation, emulate


def test_signal_during_the_exit_keeps_the_exit_code(tmp_path, mode_flags):
    python = Path(sys.executable)
    system = emulate.System(python=python, environment=dict(os.environ))
    installed = Installation(system, python, (python, "-m", "sos"), tmp_path)
    with installed.serving(tmp_path / "data", "--gateways=1", *mode_flags) as node:
        while node.job.process.poll() is None:
            node.job.process.send_signal(signal.SIGINT)
            time.sleep(0.002)

        assert node.job.wait() == 0
