"""Runs the shell examples of every guide as printed, as a reader does after the quick start.

Each page gets a new node on the default ports, in a network namespace that has nothing else. Its
blocks run from top to bottom and share their variables. An HTML comment before a block can say:

- ``not run: REASON``
- ``until Ctrl-C``: each command must produce output, and then end cleanly when it is interrupted.
- ``with a master key``: the page tells the reader to configure one first.
- ``replaces the node``: the node restarts with the flags of this `sos serve ~/sos-data`.
- ``file: NAME``: the reader saves this block, which may be in any language.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.cluster.fork_server import ForkServer
from tests.support.cluster.objects import until
from tests.support.faults.capabilities import needs
from tests.support.faults.netns import NetworkNamespace
from tests.support.manual import FIRST_PAGES, ROOT, find_pages, parse_blocks, read_blocks

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import clients

pytestmark = pytest.mark.timeout(600)

WAIT_S = 120
NOTE = re.compile(
    r"|not run: \S+ .+|until Ctrl-C|with a master key|replaces the node|file: [\w.-]+"
)
SAMPLE_ACCOUNT = "123456789012"  # The pages tell the reader to replace this number.
CLIENT_GROUPS = {"aws": "small", "mc": "conda"}
GUIDES = {page: read_blocks(page) for page in find_pages("docs/guides") if page not in FIRST_PAGES}


def is_run(block):
    return block.is_shell and not block.note.startswith(("not run: ", "file: "))


def quick_start():
    """Return the lines of the quick start that set variables, and the buckets that it creates."""
    blocks = read_blocks("docs/guides/quick-start.md")
    code = "".join(block.code for block in blocks if "~/sos-data" in block.code)
    variables = re.findall(r"^(?:\.|export) .*\n", code, re.MULTILINE)
    return "".join(variables), re.findall(r"(?:mb s3://|bucket create )(\S+)", code)


class Reader:
    """A home directory with a node, and a terminal."""

    def __init__(self, home, namespace, forks):
        self._home, self._namespace, self._forks = home, namespace, forks
        self._node = None
        programs = home / "bin"
        programs.mkdir()
        for name, group in CLIENT_GROUPS.items():
            (programs / name).symlink_to(clients.HOME / group / "bin" / name)
        path = os.pathsep.join([str(programs), str(Path(sys.executable).parent), os.defpath])
        self._login = clients.client_environment(str(home), ("", "")) | {"PATH": path}
        self._login["SOS_GATEWAYS"] = "1"
        self._variables = self._login
        (home / ".curlrc").write_text("fail\n")  # An HTTP error must fail the example.

    def start_node(self, *flags):
        log = self._home / "node.log"
        log.write_text("")
        arguments = ["serve", str(self._home / "sos-data"), *flags]
        node = self._node = self._forks.start(arguments, self._login, log)
        until(lambda: 'core.ready"' in log.read_text() or node.poll(), "the node starts", WAIT_S)
        assert node.poll() is None, log.read_text()

    def stop_node(self):
        if self._node is not None:
            self._node.terminate()
            self._node.wait(WAIT_S)

    def follow(self, blocks):
        for block in blocks:
            if block.note == "with a master key":
                self.stop_node()
                self._login["SOS_MASTER_KEY"] = self._variables["SOS_MASTER_KEY"] = "5a3c" * 16
                self.start_node()
            if block.note.startswith("file: "):
                (self._home / block.note.removeprefix("file: ")).write_text(self._filled(block))
            elif block.note == "replaces the node":
                self.stop_node()
                self.start_node(*block.commands.removeprefix("sos serve ~/sos-data").split())
            elif block.note == "until Ctrl-C":
                for command in block.commands.replace("\\\n", "").splitlines():
                    self._interrupt(command)
            elif is_run(block):
                self.run(self._filled(block))

    def run(self, code):
        """Run code until its first failing command, keep its variables, and return its output."""
        with self._shell(f"{code}\nenv -0 > ~/variables") as (shell, output):
            assert shell.wait(WAIT_S) == 0, f"{code}\n{output()}"
        saved = (self._home / "variables").read_text().split("\0")[:-1]
        self._variables = dict(entry.split("=", 1) for entry in saved)
        return output()

    def _filled(self, block):
        if SAMPLE_ACCOUNT not in block.code:
            return block.commands
        root, *_ = json.loads(self.run("sos account list --json"))
        return block.commands.replace(SAMPLE_ACCOUNT, root["number"])

    def _interrupt(self, command):
        replaces_node = command.startswith("sos serve")
        if replaces_node:
            self.stop_node()
        awaited = "core.ready" if replaces_node else "\n"
        with self._shell(f"exec {command}") as (shell, output):
            until(lambda: awaited in output() or shell.poll() is not None, command, WAIT_S)
            with suppress(subprocess.TimeoutExpired):
                shell.wait(0.5)  # The output may have been an error message.
            shell.send_signal(signal.SIGINT)
            assert shell.wait(WAIT_S) in (0, 130), f"{command}\n{output()}"
        if replaces_node:
            self.start_node()

    @contextmanager
    def _shell(self, code):
        log = self._home / "terminal.log"
        with log.open("w") as output, self._namespace.entered():
            shell = subprocess.Popen(
                ["bash", "-aeuo", "pipefail", "-c", code],
                cwd=self._home,
                env=self._variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            yield shell, log.read_text
        finally:
            if shell.poll() is None:
                os.killpg(shell.pid, signal.SIGKILL)
                shell.wait()


@pytest.fixture(scope="module")
def network():
    with closing(NetworkNamespace()) as namespace:
        with namespace.entered():
            forks = ForkServer()
        with closing(forks):
            yield namespace, forks


@pytest.fixture
def reader(tmp_path, network):
    variables, buckets = quick_start()
    reader = Reader(tmp_path, *network)
    try:
        reader.start_node("--buckets", ",".join(buckets))
        reader.run(variables)
        yield reader
    finally:
        reader.stop_node()


def test_every_note_is_understood_and_every_excuse_has_a_reason():
    blocks = [block for blocks in GUIDES.values() for block in blocks]
    assert sum(map(is_run, blocks)) > 20
    assert [block for block in blocks if not NOTE.fullmatch(block.note)] == []


def test_blocks_are_found_in_every_fence_style():
    text = (
        "```\na\n```\n\n1. Step\n\n    ```bash\n    b\n    ```\n\n~~~python\nc\n~~~\n"
        "<!-- not run: needs Docker -->\n```sh\nd\n```\n```console\n$ e \\\n f\noutput\n```\n"
    )
    run = [block.commands for block in parse_blocks("", text) if is_run(block)]
    assert run == ["a\n", "b\n", "e \\\n f\n"]


@needs("jail")
@pytest.mark.parametrize("page", [page for page in GUIDES if any(map(is_run, GUIDES[page]))])
def test_examples_work_after_the_quick_start(reader, page):
    words = {word for block in GUIDES[page] if is_run(block) for word in block.code.split()}
    for name, group in CLIENT_GROUPS.items():
        if name in words and not clients.is_installed(group):
            pytest.skip(f"{name} is not installed: run python3 scripts/clients.py --install")
    if "curl" in words and not shutil.which("curl", path=os.defpath):
        pytest.skip("curl is not installed")
    reader.follow(GUIDES[page])


@needs("jail")
def test_a_wrong_example_fails_and_only_loopback_exists(reader):
    for command in ("sos bucket show absent | cat", "curl $AWS_ENDPOINT_URL/photos", "echo $KEY"):
        with pytest.raises(AssertionError):
            reader.follow(parse_blocks("", f"```sh\n{command}\ntrue\n```\n"))
    assert reader.run("tail -n +2 /proc/net/route") == ""
