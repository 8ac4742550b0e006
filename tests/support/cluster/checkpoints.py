"""Writes to a node whose catalog uses checkpoints, and discards its unsynced pages."""

import os
import signal
from itertools import count

from sos.catalog.store.checkpoints import read_records
from sos.host.filesystem.mapped_files import is_writer_locked
from sos.node.drives.returning import read_node
from tests.support.cluster.objects import content, get_settled, put_ok, until

ALWAYS_SLOW = {"SOS_TEST_SLOW_SYNC_S": "1e-9"}
WAIT_S = 90


class Writer:
    def __init__(self, cluster):
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.file = self.node.data / "catalog" / "1" / "data.mdb"
        self.written = {}
        self._numbers = count()

    def write(self):
        """Write an inline object and a blob, and return the checkpoint records."""
        for size_bytes in (100, 20_000):
            key = f"key-{next(self._numbers)}"
            self.written[key] = content(key, size_bytes)
            put_ok(self.node, key, self.written[key])
            assert get_settled(self.node, key).status == 200  # The catalog has committed it.
        return read_records(self.file)

    def lose_unsynced_pages(self):
        """Kill the node, and keep only the meta pages of its last commits.

        Returns the objects of the checkpoint.
        """
        until(self.write, "the catalog uses checkpoints", WAIT_S)
        core = self.node.children()["core"]

        def is_durable():
            return read_records(self.file)[0].applied_index >= applied_index

        while True:
            applied_index = read_node(str(self.node.data)).roster.applied_index
            until(is_durable, "a checkpoint", WAIT_S)
            records = read_records(self.file)
            synced = self.file.read_bytes()
            durable = dict(self.written)
            self.write()
            os.kill(core, signal.SIGSTOP)
            if read_records(self.file) == records:
                break
            os.kill(core, signal.SIGCONT)
        self.node.kill()
        with self.file.open("r+b") as file:
            until(lambda: not is_writer_locked(file.fileno()), "the core has exited", WAIT_S)
            file.write(synced[file.seek(2 * records[0].page_bytes) :])
        return durable

    def restart(self):
        self.cluster.start_node(self.node)
        self.cluster.wait_ready()
