"""The channel through which the console kills and starts the nodes of `sos demo`."""

import asyncio
import stat
import subprocess
import sys

import pytest

from sos.base.errors import Unavailable
from sos.cli.trials.demo_setup import demo_configs
from sos.config.loader import load
from sos.console.demo_control import control_node, is_demo
from tests.support.cluster.nodes import TestNode, free_demo_ports
from tests.support.cluster.objects import until


def test_only_a_demo_has_the_channel(tmp_path):
    assert not is_demo(load({"data": str(tmp_path)}, environment={}))


def test_console_kills_and_starts_nodes(tmp_path):
    s3_port, admin_port = free_demo_ports()
    ports = ("--s3-port", str(s3_port), "--admin-port", str(admin_port))
    command = [sys.executable, "-m", "sos", "demo", "--data", str(tmp_path), *ports]
    second = TestNode(name="n2", data=tmp_path, s3_port=0, admin_port=admin_port + 1, node_port=0)

    def ask(sender, action, node):
        config = demo_configs(3, str(tmp_path), s3_port, admin_port)[sender - 1]
        asyncio.run(control_node(config, action, node))

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as demo:
        try:
            output = ""
            while "Ctrl-C stops all" not in output:
                line = demo.stdout.readline()
                assert line, output
                output += line
            assert f"http://127.0.0.1:{admin_port}/console/" in output
            assert stat.S_IMODE((tmp_path / "link.sock").stat().st_mode) == 0o600
            with pytest.raises(ValueError, match="no such node: choose n1, n2, n3"):
                ask(1, "kill", "n9")

            for _ in range(2):
                ask(1, "kill", "n2")
                assert not second.is_ready()
            for _ in range(2):
                ask(1, "start", "n2")
            until(second.is_ready, "n2 to start", 60)
            ask(2, "kill", "n2")
            until(lambda: not second.is_ready(), "n2 to die at its own request", 30)
        finally:
            demo.terminate()
        assert demo.wait(30) == 0
    with pytest.raises(Unavailable):
        ask(1, "start", "n2")
