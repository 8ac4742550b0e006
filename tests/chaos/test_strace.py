"""Tests that the system call injector has no effect other than the requested fault."""

import subprocess
import sys

from tests.support.faults.capabilities import needs
from tests.support.faults.strace import injected

_ROUNDS = 8  # a faulty detach shows in about every second round
_WRITER = """
import os, tempfile, threading
file = tempfile.TemporaryFile()
def write():
    try:
        while True:
            os.pwrite(file.fileno(), b"x", 0)
    except OSError as error:
        print(error, flush=True)
        os._exit(1)
for _ in range(3):
    threading.Thread(target=write).start()
print("writes", flush=True)
"""


@needs("strace")
def test_process_keeps_running_after_strace_detaches() -> None:
    """Python retries an interrupted write. A write that strace abandons halfway when it detaches
    would fail with ENOSYS.
    """
    for _ in range(_ROUNDS):
        writer = subprocess.Popen(
            [sys.executable, "-c", _WRITER], stdout=subprocess.PIPE, text=True
        )
        assert writer.stdout is not None
        try:
            assert writer.stdout.readline() == "writes\n"
            with injected(writer.pid, "pwrite64:error=EINTR:when=1+3") as injection:
                while not injection.hits():
                    assert writer.poll() is None
        finally:
            writer.kill()
            said = writer.communicate()[0]
        assert said == ""
