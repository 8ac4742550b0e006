"""Runs the shell and Python examples of the guides as printed, in the order of the index.

All pages share one terminal and one store, on the default ports of a network namespace that has
nothing else. An HTML comment before a block can say:

- ``not run: REASON``
- ``until Ctrl-C``: each command must produce output, and then end cleanly when it is interrupted.
- ``with a master key``: the page tells the reader to configure one first.
- ``replaces the node``: the node restarts with the flags of this `sos serve ~/sos-data`.
- ``file: NAME``: the reader saves this block, which may be in any language.
"""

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
from tests.support.manual import ROOT, find_pages, parse_blocks, read_blocks, read_recipes

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import clients

pytestmark = pytest.mark.timeout(600)

WAIT_S = 120
NOTE = re.compile(
    r"|not run: \S+ .+|until Ctrl-C|with a master key|replaces the node|file: [\w.-]+"
)
SAMPLE_ACCOUNT = "123456789012"  # The pages tell the reader to replace this number.
QUICK_START = "docs/guides/quick-start.md"
INSTALL, SERVE, *_ = read_blocks(QUICK_START)
# These blocks need other programs or start their own nodes, and have tests of their own.
TESTED_ELSEWHERE = {
    *read_recipes(),
    *read_blocks("docs/guides/applications.md"),
    *read_blocks("docs/guides/testing.md"),
}


def guides_in_order():
    links = re.findall(r"\]\((guides/[^)#]+)", (ROOT / "docs/index.md").read_text())
    return [f"docs/{link}" for link in dict.fromkeys(links)]


def blocks_in_order():
    skipped = {INSTALL, SERVE, *TESTED_ELSEWHERE}
    blocks = [block for page in guides_in_order() for block in read_blocks(page)]
    return [block for block in blocks if block not in skipped]


def is_run(block):
    is_code = block.is_shell or block.language == "python"
    return is_code and not block.note.startswith(("not run: ", "file: "))


class Reader:
    """A home directory with a node, and a terminal."""

    def __init__(self, home, namespace, forks):
        self._home, self._namespace, self._forks = home, namespace, forks
        self._node = None
        programs = home / "bin"
        programs.mkdir()
        (programs / "aws").symlink_to(clients.HOME / "small/bin/aws")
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
                for command in self._commands(block).replace("\\\n", "").splitlines():
                    self._interrupt(command)
            elif is_run(block):
                self.run(self._commands(block))

    def run(self, code):
        """Run code until its first failing command, keep its variables, and return its output."""
        with self._shell(f"{code}\nenv -0 > ~/variables") as (shell, output):
            assert shell.wait(WAIT_S) == 0, f"{code}\n{output()}"
        saved = (self._home / "variables").read_text().split("\0")[:-1]
        self._variables = dict(entry.split("=", 1) for entry in saved)
        return output()

    def _commands(self, block):
        """Return what the reader types, who first saves a Python program as a file."""
        if block.is_shell:
            return self._filled(block)
        (self._home / "example.py").write_text(block.code)
        return "python3 example.py"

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
            # Python ends by the signal itself after an unhandled KeyboardInterrupt.
            clean_codes = (-signal.SIGINT,) if command.startswith("python3") else (0, 130)
            assert shell.wait(WAIT_S) in clean_codes, f"{command}\n{output()}"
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
    reader = Reader(tmp_path, *network)
    try:
        reader.start_node()
        yield reader
    finally:
        reader.stop_node()


def test_every_note_is_understood_and_every_excuse_has_a_reason():
    blocks = blocks_in_order()
    assert sum(map(is_run, blocks)) > 20
    assert [block for block in blocks if not NOTE.fullmatch(block.note)] == []


def test_index_begins_with_the_quick_start_and_has_every_guide():
    assert guides_in_order()[0] == QUICK_START
    assert sorted(guides_in_order()) == find_pages("docs/guides")


def test_blocks_are_found_in_every_fence_style():
    text = (
        "```\na\n```\n\n1. Step\n\n    ```bash\n    b\n    ```\n\n~~~json\nc\n~~~\n"
        "<!-- not run: needs Docker -->\n```sh\nd\n```\n```console\n$ e \\\n f\noutput\n```\n"
    )
    run = [block.commands for block in parse_blocks("", text) if is_run(block)]
    assert run == ["a\n", "b\n", "e \\\n f\n"]


@needs("jail")
@pytest.mark.timeout(1800)
def test_guides_run_in_the_order_of_the_index_on_one_store(reader):
    if not clients.is_installed("small"):
        pytest.skip("the AWS CLI is not installed: run python3 scripts/clients.py --install")
    if not shutil.which("curl", path=os.defpath):
        pytest.skip("curl is not installed")

    reader.follow(blocks_in_order())

    assert reader.run("aws s3 cp s3://my-bucket/hello.txt -") == "hello\n"


@needs("jail")
def test_a_wrong_example_fails_and_only_loopback_exists(reader):
    reader.run("SOS_DATA=~/sos-data")
    for command in ("sos bucket show absent | cat", "curl 127.0.0.1:9000/photos", "echo $KEY"):
        with pytest.raises(AssertionError):
            reader.follow(parse_blocks("", f"```sh\n{command}\ntrue\n```\n"))
    for note in ("", "<!-- until Ctrl-C -->\n"):
        with pytest.raises(AssertionError):
            reader.follow(parse_blocks("", f"{note}```python\nimport os; os._exit(1)\n```\n"))
    assert reader.run("tail -n +2 /proc/net/route") == ""
