"""A forked child starts like a new program, and runs none of its parent's cleanup code."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.cluster.nodes import is_alive

REPOSITORY = Path(__file__).parents[3]
_PARENT = """
import atexit, os, signal, socket, sys, threading
from sos.host.process.fork import can_fork, fork_main
signal.signal(signal.SIGTERM, lambda *_: None)
atexit.register(lambda: print("the parent's exit handler"))
kept, closed = socket.socket(), socket.socket()
def start(name):
    return fork_main(name, str(kept.fileno()), name=name, descriptors=[kept.fileno()],
                     output=None, without=["SECRET"])
try:
    {}
finally:
    print("the parent's end", flush=True)
"""
_END = ["the parent's end", "the parent's exit handler"]


def _run(tmp_path: Path, module: str, body: str) -> subprocess.Popen[str]:
    (tmp_path / "copied.py").write_text(module)
    environment = {
        **os.environ,
        "PYTHONPATH": f"{tmp_path}:{REPOSITORY}",
        "SECRET": "not-to-be-seen",
    }
    command = [sys.executable, "-c", _PARENT.format(body)]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)


def test_child_inherits_only_what_it_was_given(tmp_path: Path) -> None:
    """The child must neither keep other sockets open nor have secrets in its environment."""
    module = """
import json, os, signal, sys
def main():
    descriptors = [int(fd) for fd in os.listdir("/proc/self/fd")
                   if os.path.exists(f"/proc/self/fd/{fd}")]
    print(json.dumps({
        "arguments": sys.argv,
        "descriptors": sorted(descriptors),
        "input": os.readlink("/proc/self/fd/0"),
        "secret": "SECRET" in os.environ or b"not-to" in open("/proc/self/environ", "rb").read(),
        "ignores_end": signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL,
        "blocked": len(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "name": open("/proc/self/comm").read().strip(),
    }))
"""
    parent = _run(tmp_path, module, "print(kept.fileno(), start('copied').wait())")
    output, _ = parent.communicate(timeout=20)
    first, second, *last = output.splitlines()
    seen = json.loads(first)
    kept, code = map(int, second.split())
    assert (code, last) == (0, _END)
    assert seen == {
        "arguments": ["copied", str(kept)],
        "descriptors": [0, 1, 2, kept],
        "input": os.devnull,
        "secret": False,
        "ignores_end": False,
        "blocked": 0,
        "name": "copied",
    }


@pytest.mark.parametrize(
    ("ending", "code"),
    [
        ("return 77", 77),
        ("raise SystemExit(3)", 3),
        ("raise ValueError", 1),
        ("os.kill(os.getpid(), 15)", -15),
    ],
)
def test_child_exit_skips_the_parents_cleanup(tmp_path: Path, ending: str, code: int) -> None:
    """The parent's ``finally`` blocks run only in the parent. The demo's removes the data."""
    module = f"import os, sys\nsys.stderr = open(os.devnull, 'w')\ndef main():\n    {ending}\n"
    parent = _run(tmp_path, module, "print(start('copied').wait())")
    output, _ = parent.communicate(timeout=20)
    assert output.splitlines() == [str(code), *_END]


def test_exit_handlers_run_in_the_process_that_registered_them(tmp_path: Path) -> None:
    """An exit handler flushes the last log lines."""
    module = "import atexit\ndef main():\n    atexit.register(lambda: print('its own'))\n"
    output, _ = _run(tmp_path, module, "start('copied').wait()").communicate(timeout=20)
    assert output.splitlines() == ["its own", *_END]


def test_forked_child_dies_with_its_parent(tmp_path: Path) -> None:
    """No child outlives its parent, however the parent dies."""
    module = (
        "import os, signal\ndef main():\n    print(os.getpid(), flush=True)\n    signal.pause()\n"
    )
    parent = _run(tmp_path, module, "start('copied').wait()")
    assert parent.stdout is not None
    child = int(parent.stdout.readline())
    parent.kill()
    parent.wait()
    parent.stdout.close()
    end = time.monotonic() + 10
    while is_alive(child):
        assert time.monotonic() < end, "the child outlived its parent"
        time.sleep(0.01)


def test_fork_is_refused_while_other_threads_run(tmp_path: Path) -> None:
    """Locks held by other threads would stay locked in the child."""
    body = "threading.Thread(target=signal.pause, daemon=True).start(); print(can_fork())"
    output, _ = _run(tmp_path, "", body).communicate(timeout=20)
    assert output.splitlines() == ["False", *_END]
