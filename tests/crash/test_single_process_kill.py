"""P1 for a single-process node: a kill under load loses no acknowledged write."""

import itertools
from concurrent.futures import ThreadPoolExecutor

from sos.host.platform import can_supervise
from tests.support.cluster import backups
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import BUCKET, KIB, content, get_settled, make_bucket, request

SIZES = (200, 8 * KIB, 100 * KIB, 1500 * KIB)  # Inline bodies and blob files.


class Writer:
    """Creates, overwrites and deletes its own keys, and knows what each of them may hold."""

    def __init__(self, node, size):
        self.acknowledged = 0
        self._node, self._size = node, size
        self._steps = itertools.count()
        self._allowed = {}  # For each key, its possible bodies. None stands for an absent key.

    def write_until_disconnected(self):
        for step in self._steps:
            key = f"{self._size}-{step // 2}"
            body = None if step % 6 == 5 else content(f"{key}-{step}", self._size)
            self._allowed.setdefault(key, [None]).append(body)
            try:
                method = "PUT" if body else "DELETE"
                reply = request(self._node, method, f"/{BUCKET}/{key}", body=body or b"")
            except OSError:
                return
            assert reply.status in (200, 204, 503), reply
            if reply.status != 503:
                self._allowed[key] = [body]
                self.acknowledged += 1

    def check(self):
        for key, allowed in self._allowed.items():
            reply = get_settled(self._node, key)
            found = None if reply.status == 404 else reply.body
            is_allowed = found in allowed
            assert is_allowed, (key, reply.status)
            allowed[:] = [found]  # An interrupted write must not change its outcome later.


def _kill_under_load(cluster, writers, writes):
    goals = {writer: writer.acknowledged + writes for writer in writers}
    with ThreadPoolExecutor(len(writers)) as pool:
        loads = [pool.submit(writer.write_until_disconnected) for writer in writers]
        try:
            cluster.wait(
                lambda: all(writer.acknowledged >= goal for writer, goal in goals.items()),
                f"each writer has {writes} more acknowledgements",
                deadline_s=90,
            )
        finally:
            cluster.nodes[0].kill()
            for load in loads:
                load.result()


def test_kills_lose_nothing_and_the_directory_opens_in_both_modes(tmp_path):
    single, default = ["--single-process"], []
    with Cluster(tmp_path, count=1, flags=single) as cluster:
        (node,) = cluster.nodes
        writers = [Writer(node, size) for size in SIZES]
        cluster.start()
        make_bucket(node)

        for writes, next_mode in ((7, single), (12, default), (3, single)):
            _kill_under_load(cluster, writers, writes)
            node.flags = next_mode
            cluster.start()

            assert ("core" in node.children()) == (next_mode is default and can_supervise())
            for writer in writers:
                writer.check()

    verified = backups.run("verify", node.data)
    assert verified.returncode == 0, verified.stdout + verified.stderr
