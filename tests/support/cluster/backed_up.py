"""A node with two earlier backups, for tests that interrupt or misuse the backup commands."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from sos.base.limits import KIB, MIB
from tests.support.checkers.point_in_time import State
from tests.support.cluster import backups
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import content, request
from tests.support.cluster.recorded_load import PLAIN, VERSIONED, read_state, upload_parts
from tests.support.s3.raw_client import VERSIONING_ENABLED

BUCKETS: Final = (PLAIN, VERSIONED)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackedUp:
    """The node's objects have changed since the latest backup in ``destination``."""

    node: TestNode
    destination: Path
    latest: State
    live: State

    def copy_to(self, directory: Path) -> Path:
        """Return a copy of the destination that a test may change."""
        return shutil.copytree(self.destination, directory / "backups")

    def check_cluster(self) -> None:
        """Assert that the node has all its objects, and accepts a write."""
        assert read_state(self.node, *BUCKETS) == self.live
        _change(self.node, "PUT", f"/{PLAIN}/probe", b"probe")
        _change(self.node, "DELETE", f"/{PLAIN}/probe")


def _change(node: TestNode, method: str, path: str, body: bytes = b"", query: str = "") -> None:
    reply = request(node, method, path, body=body, query=query)
    assert reply.status in (200, 204), reply


def _write_generation(node: TestNode, name: str) -> None:
    """Overwrite most bytes of the previous generation, so that a prune has packs to rewrite."""
    _change(node, "PUT", f"/{PLAIN}/large", content(name, 6 * MIB))
    _change(node, "PUT", f"/{PLAIN}/only-{name}", content(name, 40 * KIB))
    _change(node, "PUT", f"/{VERSIONED}/inline", content(name, 100))
    _change(node, "PUT", f"/{VERSIONED}/deleted", content(name, 20 * KIB))
    _change(node, "DELETE", f"/{VERSIONED}/deleted")
    upload_parts(node, f"/{VERSIONED}/multipart", content(name, 30 * KIB))


@contextmanager
def backed_up_node(directory: Path) -> Iterator[BackedUp]:
    destination = directory / "backups"
    with Cluster(directory, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        for bucket in BUCKETS:
            _change(node, "PUT", f"/{bucket}")
        _change(node, "PUT", f"/{VERSIONED}", VERSIONING_ENABLED, "versioning=")
        for name in ("first", "second"):
            _write_generation(node, name)
            backups.succeed("backup", "create", destination, *backups.admin(node))
        latest = read_state(node, *BUCKETS)
        _write_generation(node, "third")
        live = read_state(node, *BUCKETS)
        yield BackedUp(node=node, destination=destination, latest=latest, live=live)
