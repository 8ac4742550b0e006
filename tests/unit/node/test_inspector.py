"""The inspection of drives waits for a slow drive, and not for a hung one."""

import subprocess
import sys

# The inspector forks only in a process without threads.
SCRIPT = """
import pathlib, time
from sos.node.drives import files
files._STALL_S_MAX = 2.5

def read(path):
    time.sleep(600 if path == "hung" else 0)
    for _ in range(30 if path == "slow" else 0):
        pathlib.Path(files.__file__).read_bytes()
        time.sleep(0.1)
    return True

print(files.Inspector().ask(["fast", "slow", "hung"], read, False))
"""


def test_only_a_drive_without_progress_is_given_up():
    answers = subprocess.check_output([sys.executable, "-c", SCRIPT], text=True)
    assert answers.strip() == str({"fast": True, "slow": True, "hung": False})
