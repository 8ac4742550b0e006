"""Presses Tab in real shells that were set up as `sos completion --help` says."""

import os
import pty
import re
import select
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from sos.cli.usage import completion
from tests.support.cluster.objects import until

SETUP = re.findall(r"For (\w+), add `(.+)` to ~/([\w./]*\w)", completion.help)
# Ctrl-A and `echo` turn the completed line into output.
KEYS = b"sos ke\tcre\t--access wr\t--secret-k\tsecr\t> completed\x01echo \n"


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_tab_completes_commands_flags_choices_and_paths(tmp_path, shell):
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    ((line, name),) = [(line, name) for each, line, name in SETUP if each == shell]
    # Without this directory, fish starts to parse every manual page.
    (tmp_path / ".local/share/fish/generated_completions").mkdir(parents=True)
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    before = {
        "bash": "PS1=ready:",
        "zsh": "PS1=ready:; autoload compinit; compinit -u",
        "fish": "function fish_prompt; echo ready:; end",
    }
    (tmp_path / name).write_text(f"{before[shell]}\n{line}\n")
    (tmp_path / "secret.txt").touch()
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    terminal, device = pty.openpty()
    process = subprocess.Popen(
        ["setsid", "--ctty", shell, "-i"],
        cwd=tmp_path,
        env={"HOME": str(tmp_path), "PATH": path, "TERM": "dumb"},
        stdin=device,
        stdout=device,
        stderr=device,
    )
    screen = bytearray()

    def read_screen():
        while select.select([terminal], [], [], 0)[0]:
            screen.extend(os.read(terminal, 4096))
        return screen

    try:
        until(lambda: b"ready:" in read_screen(), "the prompt appears", 50)
        os.write(terminal, KEYS)
        text = until(lambda: read_screen() and (tmp_path / "completed").read_text(), "Tab", 60)
    finally:
        process.kill()
        process.wait()
        os.close(terminal)
        os.close(device)
    assert text == "sos key create --access write --secret-key-file secret.txt\n", screen
