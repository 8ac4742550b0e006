"""A child dies with its parent even before its imports have finished."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from sos.host.process.child import child_command, successor_command
from tests.support.cluster.nodes import is_alive
from tests.support.cluster.objects import until

REPOSITORY = Path(__file__).parents[3]
_PARENT = """
import subprocess, signal
from sos.host.process.child import child_command
child = subprocess.Popen(child_command("slow_to_import"))
signal.pause()
"""
_SLOW = """
import os, signal
print(os.getpid(), flush=True)
signal.pause()
"""


def test_a_child_that_is_still_importing_dies_with_its_parent(tmp_path: Path) -> None:
    """No child outlives its parent, even if the parent is killed during the child's startup."""
    (tmp_path / "slow_to_import.py").write_text(_SLOW)
    environment = {**os.environ, "PYTHONPATH": f"{tmp_path}:{REPOSITORY}"}
    parent = subprocess.Popen(
        [sys.executable, "-c", _PARENT], env=environment, stdout=subprocess.PIPE, text=True
    )
    assert parent.stdout is not None
    child = int(parent.stdout.readline())
    parent.kill()
    parent.wait()
    try:
        end = time.monotonic() + 10
        while is_alive(child):
            assert time.monotonic() < end, "the child outlived its parent"
            time.sleep(0.01)
    finally:
        parent.stdout.close()
        if is_alive(child):
            os.kill(child, signal.SIGKILL)


def test_a_process_lives_until_its_last_thread_has_ended() -> None:
    """A killed process appears as a zombie while other threads still hold its ports."""
    program = (
        "import ctypes, signal, threading; threading.Thread(target=signal.pause).start(); "
        "ctypes.CDLL(None).pthread_exit(None)"
    )
    with subprocess.Popen([sys.executable, "-c", program]) as process:
        try:
            status = Path(f"/proc/{process.pid}/status")
            until(lambda: "zombie" in status.read_text(), "its first thread has ended", 20)
            assert is_alive(process.pid)
        finally:
            process.kill()
        until(lambda: not is_alive(process.pid), "all threads have ended", 20)


def test_running_without_a_supervisor_prints_an_error() -> None:
    """Without a supervisor, the module prints one line and exits with a nonzero code."""
    done = subprocess.run(
        [sys.executable, "-m", "sos.host.process.child"],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (2, "this module is started by `sos serve`\n")


def test_orphaned_child_does_not_run() -> None:
    """If its parent has died already, the child exits before it imports anything."""
    done = subprocess.run(
        [sys.executable, "-m", "sos.host.process.child", "1", "no_such_module"],
        cwd=REPOSITORY,
        capture_output=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (71, b"")


@pytest.mark.parametrize("command", [child_command, successor_command])
def test_child_imports_nothing_from_the_working_directory(command, tmp_path, monkeypatch) -> None:
    for name in ("secrets.py", "sos.py"):
        (tmp_path / name).write_text("raise SystemExit('a file of the user ran')")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))
    monkeypatch.setattr("sos.host.process.child._parents", [])
    done = subprocess.run(command("secrets"), capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


def test_child_finds_a_checkout_that_is_not_installed(monkeypatch) -> None:
    monkeypatch.chdir(REPOSITORY)
    python, *arguments = child_command("secrets")
    subprocess.run([python, "-S", "-E", *arguments], check=True)
