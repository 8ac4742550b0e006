"""A running `sos trace`."""

import re
import sys
from contextlib import contextmanager

from tests.support.cluster.feed_consumers import program
from tests.support.cluster.nodes import ROOT_SECRET_KEY


class Trace:
    """Reads the command's output. The test's timeout limits each wait."""

    def __init__(self, process):
        self.process = process
        self.notes = ""

    def wait_for_note(self, pattern):
        while not re.search(pattern, self.notes):
            line = self.process.stderr.readline()
            assert line, self.notes
            self.notes += line

    def wait_until_traced(self, nodes):
        for node in nodes:
            self.wait_for_note(f"tracing .*{node.name}")

    def lines(self, count):
        return [self.process.stdout.readline() for _ in range(count)]


@contextmanager
def tracing(node, *flags):
    command = (sys.executable, "-m", "sos", "trace", "--admin", f"127.0.0.1:{node.admin_port}")
    with program(node, *command, *flags, SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY) as process:
        yield Trace(process)
