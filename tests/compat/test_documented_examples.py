"""Runs the code blocks of the README, the quick start and the client page against real nodes.

Each block runs as printed, except that its addresses become test ports on loopback and ``~`` is a
temporary directory. A block must be named by ``@runs`` or by ``NOT_RUN``. The table of one-line
examples on the client page belongs to ``test_real_clients.py``.
"""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from sos.config import root_keys_file
from tests.support.cluster.nodes import READY_S, TestNode, free_ports, poll_intervals_s
from tests.support.manual import FIRST_PAGES, read_blocks, read_recipes

ROOT = Path(__file__).parents[2]
with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import _environment
    import clients

README, QUICK_START, CLIENTS = FIRST_PAGES
DEPLOYING = "docs/operating/deploying.md"
ADDRESS = re.compile(r"\b\d+\.\d+\.\d+\.\d+:\d+")


BLOCKS = [each for page in FIRST_PAGES for each in read_blocks(page)]


def block(page, start):
    """Return the page's only block that begins with ``start``."""
    found = [each for each in read_blocks(page) if each.code.startswith(start)]
    assert len(found) == 1, f"{page} has {len(found)} code blocks that begin with {start!r}"
    return found[0]


# The quick start's commands and their output, after the installation and the start of the node.
SECOND_TERMINAL = read_blocks(QUICK_START)[2:]
RUN = set(SECOND_TERMINAL)
NOT_RUN = {
    block(README, "python3 scripts/check.py"): "the command runs this test",
    block(README, "python3 -m venv"): "the installation needs a package index",
    block(QUICK_START, "python3 -m venv"): "the installation needs a package index",
    **dict.fromkeys(read_recipes(), "test_recipes.py runs the recipes"),
}


def runs(**blocks):
    """Pass the code of each block to the test, and record that the block has a test."""
    RUN.update(blocks.values())
    codes = pytest.param(*(each.code for each in blocks.values()), id="as-printed")
    return pytest.mark.parametrize(tuple(blocks), [codes])


class Machine:
    """A reader's machine: a home directory, and test ports in place of the default ports."""

    def __init__(self, home, first_port):
        home.mkdir()
        (home / "sos-venv").symlink_to(sys.prefix)
        self.home = home
        # The demo takes three consecutive S3 ports and three admin ports.
        self.node = TestNode(
            name=home.name,
            data=home,
            s3_port=first_port,
            admin_port=first_port + 3,
            node_port=first_port + 6,
        )
        s3 = f"127.0.0.1:{first_port}"
        self.addresses = {"127.0.0.1:9000": s3, "0.0.0.0:9000": s3}
        self.node_address = f"127.0.0.1:{self.node.node_port}"
        self.demo_ports = f"--s3-port {first_port} --admin-port {self.node.admin_port}"
        path = (Path(sys.executable).parent, clients.HOME / "small" / "bin", os.environ["PATH"])
        self.environment = clients.client_environment(str(home), ("", "")) | {
            "PATH": os.pathsep.join(map(str, path)),
            "SOS_ADMIN": f"127.0.0.1:{self.node.admin_port}",
        }

    def with_test_ports(self, code):
        """Replace every address. An unknown address raises KeyError, so it is never contacted."""
        return ADDRESS.sub(lambda found: self.addresses[found[0]], code)

    def run(self, code):
        """Run shell code until its first failing command, and return the output."""
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", self.with_test_ports(code)],
            cwd=self.home,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextlib.contextmanager
    def running(self, command, *, cwd=None, **variables):
        """Keep a command running in its own terminal, then press Ctrl-C and expect exit code 0."""
        with self.node.log_path.open("w") as log:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {self.with_test_ports(command)}"],
                cwd=cwd or self.home,
                env=self.environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.process = process
        try:
            yield
            os.killpg(process.pid, signal.SIGINT)
            assert process.wait(30) == 0, self.node.log_tail()
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    @contextlib.contextmanager
    def single_node(self, command):
        """Run a `sos serve` command that names no addresses, and wait until the node is ready."""
        s3 = self.addresses["127.0.0.1:9000"]
        with self.running(command, SOS_S3=s3, SOS_LISTEN=self.node_address):
            self.wait_until(self.node.is_ready)
            yield

    def wait_until(self, condition):
        deadline = time.monotonic() + 2.5 * READY_S  # The demo's walkthrough starts a node twice.
        intervals_s = poll_intervals_s()
        while not condition():
            assert self.process.poll() is None, self.node.log_tail()
            assert time.monotonic() < deadline, self.node.log_tail()
            time.sleep(next(intervals_s))

    def wait_for_output(self, text):
        self.wait_until(lambda: text in self.node.log_path.read_text())

    def is_healthy(self):
        command = [Path(sys.executable).with_name("sos"), "doctor"]
        return subprocess.run(command, env=self.environment, capture_output=True).returncode == 0

    def root_keys(self, directory):
        return root_keys_file.read_file(str(self.home / directory))


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path / "home", *free_ports(1, in_a_row=8))


def test_every_block_is_run_or_has_a_reason():
    assert [each for each in BLOCKS if each not in RUN and each not in NOT_RUN] == []
    assert RUN.isdisjoint(NOT_RUN)


@pytest.mark.parametrize("page", [README, "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"])
def test_links_outside_the_site_resolve(page):
    """`mkdocs build --strict` checks only the pages below docs/."""
    targets = re.findall(r"\]\(([^)#]+)", (ROOT / page).read_text())
    assert targets
    assert [target for target in targets if not (ROOT / target).exists()] == []


@runs(demo=block(README, "python3 scripts/demo.py"))
def test_demo_script_completes_its_walkthrough(machine, demo):
    if not _environment._is_current("run"):
        pytest.skip("the script would rebuild its environment: run python3 scripts/check.py first")
    with machine.running(f"{demo.strip()} {machine.demo_ports}", cwd=ROOT):
        steps = ("one of 64 MiB", "every file is back", "one transaction", "killed node 1")
        for step in (*steps, "every step passed", "secret key"):
            machine.wait_for_output(step)


@runs(
    serve=block(README, "~/sos-venv/bin/sos serve"),
    load_keys=block(CLIENTS, ". ~/sos-data/root-keys"),
    lock=block(CLIENTS, "import boto3"),
)
def test_single_node_keeps_a_lock_across_a_restart(machine, serve, load_keys, lock):
    take_lock = f"{load_keys}python3 - <<'END'\n{lock}END\n"
    with machine.single_node(serve):
        assert machine.run(take_lock) == "acquired\n"
    with machine.single_node(serve):
        assert machine.run(take_lock) == "PreconditionFailed\n"


@runs(serve=block(QUICK_START, "sos serve ~/sos-data"))
def test_quick_start_prints_what_the_page_shows(machine, serve):
    if not clients.is_installed("small"):
        pytest.skip("the AWS CLI is not installed: run python3 scripts/clients.py --install")
    with machine.single_node(serve):
        commands = "".join(each.code for each in SECOND_TERMINAL if each.is_shell)
        output = machine.run(f"{commands}aws s3 cp s3://my-bucket/hello.txt -")
    shown = "".join(each.code for each in SECOND_TERMINAL if not each.is_shell)
    varying = re.compile(r"as of .+|undo-\S+|-\w+ at log index \d+|written: [^,]+")
    printed = varying.sub("", output).split()
    start, end = (part.split() for part in varying.sub("", f"{shown}hello").split("\n...\n"))
    assert printed[: len(start)] == start
    assert printed[-len(end) :] == end


@runs(
    serve=block(QUICK_START, "sos serve ~/sos-data"),
    manage=block(QUICK_START, "export SOS_DATA=~/sos-data"),
)
def test_bucket_commands_manage_a_single_node(machine, serve, manage):
    with machine.single_node(serve):
        output = machine.run(f"{manage}sos status")
    assert "photos" in output
    assert "0 objects, 0 B used" in output


@runs(example=block(README, "def test_report_is_stored"))
def test_pytest_fixture_needs_no_setup(machine, example):
    (machine.home / "test_example.py").write_text(example)
    assert "1 passed" in machine.run("python3 -m pytest test_example.py")


@runs(demo=block(DEPLOYING, "sos demo"))
def test_three_nodes_on_one_machine_keep_their_data(machine, demo):
    keys = []
    for _ in range(2):
        with machine.running(f"{demo.strip()} {machine.demo_ports}"):
            machine.wait_for_output("Ctrl-C")
            assert len(machine.node.status()["members"]) == 3
            keys.append(re.search(r"secret key (\S+)", machine.node.log_path.read_text())[1])
    assert keys[0] == keys[1]


@runs(
    create_key=block(DEPLOYING, "(umask 077"),
    serve=block(DEPLOYING, "sos serve ~/sos-node"),
    check=block(DEPLOYING, "export SOS_DATA=~/sos-node"),
)
def test_three_machines_form_a_healthy_cluster(tmp_path, create_key, serve, check):
    ports = free_ports(3, in_a_row=8)
    machines = [Machine(tmp_path / f"n{n}", port) for n, port in enumerate(ports, 1)]
    seeds = {f"10.0.0.{n}:7000": each.node_address for n, each in enumerate(machines, 1)}
    first = machines[0]
    first.run(create_key)
    cluster_key = (first.home / "cluster.key").read_text()

    with contextlib.ExitStack() as stack:
        for each in machines:
            each.addresses |= seeds
            (each.home / "cluster.key").write_text(cluster_key)
            stack.enter_context(
                each.running(serve.replace("--name n1", f"--name {each.node.name}"))
            )
        for each in machines:
            each.wait_until(each.node.is_ready)
        first.wait_until(first.is_healthy)

        assert "nothing is wrong" in first.run(check).lower()
        members = json.loads(first.run("sos status --json"))["members"]
        assert sorted(member["name"] for member in members) == ["n1", "n2", "n3"]
        assert len({each.root_keys("sos-node") for each in machines}) == 1
