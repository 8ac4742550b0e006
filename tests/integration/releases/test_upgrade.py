"""A rolling upgrade from the previous release, and a downgrade, under load.

``tests/upgrade/previous`` names the version and commit of the previous release. The tests are
skipped if git or the commit is unavailable, as in a shallow clone.
"""

import json
import shutil
import threading
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from sos import __version__
from sos.base.errors import EXIT_USAGE
from sos.base.features import LEVEL
from sos.status.doctor.diagnosis import diagnose
from sos.tools.checkers.verify.directory import NotVerifiable, verify_directory
from tests.support.cluster.membership import RETRY_PAUSES_S, member_done
from tests.support.cluster.nodes import REPOSITORY, Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    catalog_view,
    check_all,
    content,
    delete_ok,
    get_settled,
    make_bucket,
    put,
    put_ok,
    request,
)
from tests.support.cluster.operator import succeed
from tests.support.cluster.releases import checkout

PREVIOUS = Path(__file__).parents[2] / "upgrade" / "previous"
PREVIOUS_VERSION, PREVIOUS_COMMIT = PREVIOUS.read_text().split()
NEXT = LEVEL + 1  # The level of the next release.
SIZES = (200, 30 * KIB)  # An inline body and a blob.
PERIOD_S = 0.08  # Each write is read through three nodes while the load continues.


@pytest.fixture
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the code of the previous release."""
    return checkout(PREVIOUS_COMMIT, tmp_path_factory.mktemp("previous"))


class Load:
    """A client that writes new objects through each node in turn, and retries on another node."""

    def __init__(self, nodes: list[TestNode]) -> None:
        self.acknowledged: dict[str, bytes] = {}
        self.failed: list[str] = []
        self._nodes = nodes
        self._is_over = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        thread = threading.Thread(target=self._run)
        thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            thread.join()

    def _run(self) -> None:
        number = 0
        while not self._is_over.wait(PERIOD_S):
            key = f"load-{number}"
            body = content(key, SIZES[number % len(SIZES)])
            if self._put(number, key, body):
                self.acknowledged[key] = body
            else:
                self.failed.append(key)
            number += 1

    def _put(self, number: int, key: str, body: bytes) -> bool:
        for attempt, pause_s in enumerate(RETRY_PAUSES_S):
            node = self._nodes[(number + attempt) % len(self._nodes)]
            if put(node, key, body) == 200:
                return True
            self._is_over.wait(pause_s)
        return False


class Rolling:
    """Replaces nodes one at a time, following the procedure in docs/operating/upgrades.md."""

    def __init__(self, cluster: Cluster, load: Load) -> None:
        self._cluster = cluster
        self._load = load
        self._checked: set[str] = set()

    def replace(self, node: TestNode, program: Path) -> None:
        """Restart a node with the other release, wait for sync, and verify the new writes."""
        cluster = self._cluster
        assert cluster.stop_node(node) == 0
        node.program = program
        cluster.start_node(node)
        cluster.wait_ready([node])
        self.wait_versions()
        self.check_new()

    def wait_versions(self) -> None:
        """Wait until every member is in sync and every status shows the running versions."""
        expected = {
            node.name: __version__ if node.program == REPOSITORY else PREVIOUS_VERSION
            for node in self._cluster.nodes
        }

        def is_reported() -> bool:
            for node in self._cluster.nodes:
                status = node.status()
                rows = [] if status is None else status["members"]
                if {row["name"]: row["version"] for row in rows} != expected:
                    return False
                if not all(row["in_sync"] for row in rows):
                    return False
                assert status is not None
                notes = [found.what for found in diagnose(status)]
                is_mixed = len(set(expected.values())) > 1
                assert any("different versions" in note for note in notes) == is_mixed, notes
            return True

        self._cluster.wait(is_reported, f"in sync, with versions {expected}")

    def check_new(self) -> None:
        """P1: verify the writes acknowledged since the last check, through every node."""
        acknowledged = dict(self._load.acknowledged)
        check_all(
            self._cluster, {k: body for k, body in acknowledged.items() if k not in self._checked}
        )
        self._checked |= acknowledged.keys()


def _chain(node: TestNode) -> bytes:
    with catalog_view(node) as view:
        return view.digests().chain


def _use_both_releases(cluster: Cluster) -> None:
    """Exercise more operations while only the first node runs this release."""
    new, old, _ = cluster.nodes
    for one, other in ((new, old), (old, new)):
        body = content(one.name, SIZES[1])
        put_ok(one, "source", body)
        source = (("x-amz-copy-source", f"/{BUCKET}/source"),)
        assert request(other, "PUT", f"/{BUCKET}/copy", headers=source).status == 200
        delete_ok(one, "source")
        assert get_settled(other, "source").status == 404
        check_all(cluster, {"copy": body})
    for host in ("localhost", old.host):
        member_done(new, "move", old.name, f"{host}:{old.node_port}")


@pytest.mark.timeout(300)  # The test restarts nodes six times in sequence.
@pytest.mark.long
def test_a_rolling_upgrade_and_back(tmp_path: Path, previous: Path) -> None:
    """P1, P2: three nodes are upgraded and downgraded one by one, and retries hide every outage."""
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.program = previous
        cluster.start()
        make_bucket(cluster.nodes[0])
        load = Load(cluster.nodes)
        rolling = Rolling(cluster, load)
        rolling.wait_versions()

        with load.running():
            for program in (REPOSITORY, previous):
                for node in cluster.nodes:
                    rolling.replace(node, program)
                    if node is cluster.nodes[0] and program == REPOSITORY:
                        _use_both_releases(cluster)

        assert load.failed == []
        assert len(load.acknowledged) > 20
        check_all(cluster, load.acknowledged)
        # Each node applied a different part of the log with this release. A node that diverged may
        # already have been rebuilt.
        cluster.wait(lambda: len(set(map(_chain, cluster.nodes))) == 1, "equal catalogs")
        assert not [node.name for node in cluster.nodes if (node.data / "quarantine").exists()]


# Source code that writes versions 1 to 3 of DeleteObject (tag 5) as 11 to 13, at the next level.
NEW_DELETE_VERSION = f"""
from sos.catalog.schema.commands import DeleteObject

def _encode_next(delete, encode=COMMAND_REGISTRY.encoders[DeleteObject]):
    array = encode(delete)
    return [5, 10 + array[1], *array[2:]] if array[0] == 5 else array

COMMAND_REGISTRY.encoders[DeleteObject] = _encode_next
for _version in (1, 2, 3):
    COMMAND_REGISTRY.decoders[5, 10 + _version] = COMMAND_REGISTRY.decoders[5, _version]
    COMMAND_REGISTRY.levels[5, 10 + _version] = {NEXT}
"""


@pytest.fixture(scope="module")
def next_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a future release that encodes DeleteObject at the next level."""
    tree = tmp_path_factory.mktemp("next")
    shutil.copytree(
        REPOSITORY / "sos", tree / "sos", ignore=shutil.ignore_patterns("__pycache__", "*.pyc")
    )
    with (tree / "sos" / "base" / "features.py").open("a") as features:
        features.write(f"LEVEL = {NEXT}\n")
    with (tree / "sos" / "catalog" / "schema" / "command_registry.py").open("a") as commands:
        commands.write(NEW_DELETE_VERSION)
    return tree


def test_a_new_operation_waits_for_the_last_member(tmp_path: Path, next_release: Path) -> None:
    """A command that the oldest member cannot apply gets 501 until the level is raised.

    After that, the older release does not start on the directory.
    """
    with Cluster(tmp_path, count=2) as cluster:
        new, old = cluster.nodes
        cluster.start()
        assert cluster.stop_node(new) == 0
        new.program = next_release
        cluster.start_node(new)
        cluster.wait_ready()
        make_bucket(new)
        for key in ("a", "b"):
            put_ok(new, key, b"body")
        cluster.wait(
            lambda: _levels(cluster, new) == (LEVEL, {"n1": NEXT, "n2": LEVEL}),
            "the cluster keeps the level of this release",
        )

        refused = request(new, "DELETE", f"/{BUCKET}/a")
        assert refused.status == 501
        assert b"<Code>NotImplemented</Code>" in refused.body
        assert b"sos cluster raise-level" in refused.body
        assert get_settled(new, "a").status == 200
        delete_ok(old, "b")  # The old encoding still works.

        assert cluster.stop_node(old) == 0
        old.program = next_release
        cluster.start_node(old)
        cluster.wait_ready()
        cluster.wait(
            lambda: _levels(cluster, new) == (LEVEL, {"n1": NEXT, "n2": NEXT}),
            "every member is upgraded",
        )
        assert request(new, "DELETE", f"/{BUCKET}/a").status == 501
        succeed(new, "cluster", "raise-level", "--yes")
        delete_ok(new, "a")
        assert _levels(cluster, new) == (NEXT, {"n1": NEXT, "n2": NEXT})
        # The node has applied the command, and not merely logged it.
        assert get_settled(old, "a").status == 404

        assert cluster.stop_node(old) == 0
        old.program = REPOSITORY
        assert _refusal(cluster, old) == [
            f"sos: the catalog was made by a newer sos (feature level {NEXT}): use that version"
        ]

        with pytest.raises(NotVerifiable, match=f"feature level {NEXT}"):
            verify_directory(old.data)
        _make_newer(old.data / "identity")
        before = _files(old.data)
        assert _refusal(cluster, old) == [
            "sos: the data directory was made by a newer sos (version 9): use that version"
        ]
        with pytest.raises(NotVerifiable, match="version 9"):
            verify_directory(old.data)
        assert _files(old.data) == before, "the directory must be unchanged"


def _make_newer(identity: Path) -> None:
    """Rewrite the file with version 9 and a valid checksum."""
    document = json.loads(identity.read_bytes().partition(b"\n")[0]) | {"version": 9}
    body = json.dumps(document, separators=(",", ":"), sort_keys=True).encode() + b"\n"
    identity.write_bytes(body + f"{zlib.crc32(body):08x}\n".encode())


def _levels(cluster: Cluster, node: TestNode) -> tuple[int, dict[str, int]]:
    """Return the catalog's level and the level that each member supports."""

    def reported_levels() -> tuple[int, dict[str, int]] | None:
        status = node.status()
        if status is None or any(row.get("level") is None for row in status["members"]):
            return None
        return status["level"], {row["name"]: row["level"] for row in status["members"]}

    return cluster.wait(reported_levels, "every member reported its level")


def _refusal(cluster: Cluster, node: TestNode) -> list[str]:
    """Return the message that a refused start prints."""
    node.log_path.unlink()
    cluster.start_node(node)
    assert node.process is not None
    assert node.process.wait(timeout=20) == EXIT_USAGE
    node.process = None
    return [line for line in node.log_tail().splitlines() if line.startswith("sos: ")]


def _files(directory: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in directory.rglob("*")
        if path.is_file() and path.name != "lock.mdb"
    }
