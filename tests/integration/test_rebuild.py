"""A node whose directory is damaged comes back as an empty member by itself, and keeps its blobs."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from sos.base.clock import SystemClock, SystemIds
from sos.base.errors import EXIT_DAMAGE, EXIT_SHORT, StartRefused
from sos.catalog.schema.codec import encode_formation
from sos.cluster.bootstrap.identity import DataDirectory, read_identity
from sos.cluster.recovery.quarantine import Note, leave_note
from sos.cluster.recovery.rebuild import rejoin_empty
from sos.host.disk import SystemDisk
from sos.raft.log.format import parse_progress
from tests.support.cluster.cores import Cores
from tests.support.cluster.membership import remove, run_sos
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    KIB,
    blobs_on_disk,
    content,
    get,
    make_bucket,
    put,
    put_ok,
    wait_in_sync,
)
from tests.support.faults.capabilities import needs
from tests.support.samples.catalog import formation


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One running cluster with objects inline and in files."""
    environment = {"SOS_TEST_WIPED_AWAY_S": "1"}
    with Cluster(tmp_path_factory.mktemp("returning"), environment=environment) as running:
        first = running.nodes[0]
        running.start_node(first)  # the first of two starts, which it is put back to later
        running.wait(lambda: first.answers_admin(timeout_s=5.0), "n1 has started once")
        assert running.stop_node(first) == 0
        running.start()
        make_bucket(running.nodes[0])
        for key, body in _OBJECTS.items():
            put_ok(running.nodes[0], key, body)
        yield running


_OBJECTS = {f"k{n}": content(f"k{n}", size) for n, size in enumerate((100, 20 * KIB) * 3)}


def _incarnation(node: TestNode) -> str:
    document = json.loads((node.data / "identity").read_bytes().splitlines()[0])
    return str(document["incarnation"])


def _flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 0x10]))


def _damage_journal(node: TestNode) -> None:
    """In the body of an object: nothing but its checksum tells."""
    segment = min((node.data / "journal").glob("*.seg"))
    _flip(segment, segment.read_bytes().index(_OBJECTS["k0"]))


def _damage_catalog(node: TestNode) -> None:
    current = (node.data / "catalog" / "current").read_text().strip()
    os.truncate(node.data / "catalog" / current / "data.mdb", 8192)


def _put_back(node: TestNode) -> None:
    """As a block-level snapshot would: the same file, of an earlier start."""
    disk = SystemDisk()
    found = read_identity(disk, str(node.data))
    assert found is not None
    DataDirectory(disk, str(node.data), found.identity)._write(replace(found.identity, boot=0))


def _wait_three_voters(cluster: Cluster) -> None:
    """Every node counts three members again: between the removal of a lost incarnation and the admission of the new one
    there are two, and a second loss then is one of a majority (protocols.md 3.3)."""

    def is_whole(node: TestNode) -> bool:
        members = (node.status() or {}).get("members", [])
        return len(members) == 3 and all(m["voter"] and m["in_sync"] for m in members)

    cluster.wait(lambda: all(map(is_whole, cluster.nodes)), "three voters", deadline_s=60)


@pytest.mark.parametrize(
    ("number", "damage", "word"),
    [
        (1, _damage_journal, "journal"),
        (2, _damage_catalog, "catalog"),
        (0, _put_back, "older state"),
    ],
    ids=["journal", "catalog", "put back"],
)
def test_a_damaged_part_is_put_aside_and_healed(
    cluster: Cluster, number: int, damage: Callable[[TestNode], None], word: str
) -> None:
    """Scenarios 50 to 53, 61; P7, P16: a new incarnation, the damage in quarantine and told, blobs kept, all objects back."""
    node = cluster.nodes[number]
    _wait_three_voters(cluster)
    old, blobs = _incarnation(node), blobs_on_disk(node)
    assert blobs
    assert cluster.stop_node(node) == 0
    damage(node)

    cluster.start_node(node)

    cluster.wait(
        lambda: (s := node.status()) is not None and (s["ready"] or not s["node"].endswith(old)),
        "it serves, or is somebody else",
        deadline_s=60,  # two starts
    )
    assert _incarnation(node) != old
    assert blobs <= blobs_on_disk(node)
    asides = list((node.data / "quarantine").iterdir())
    assert len(asides) == 1
    assert asides[0].name.endswith(old)
    assert sorted(path.name for path in asides[0].iterdir()) == ["catalog", "journal", "why"]
    assert word in (asides[0] / "why").read_text()
    status = node.status()
    assert status is not None
    assert any(word in line and str(asides[0]) in line for line in status["warnings"])
    wait_in_sync(cluster, node)
    for key, body in _OBJECTS.items():
        assert get(node, key).body == body


def _sees_others(node: TestNode) -> bool:
    """Whether it had a connection to each of the two others since it waits."""
    lines = node.log_path.read_text().rpartition('"core.damaged.waits"')[2].splitlines()
    mine = [line for line in lines if '"transport.connected"' in line]
    return all(any(f'"peer": "{name}@' in line for line in mine) for name in ("n2", "n3"))


def _refuses_damage(cluster: Cluster, node: TestNode) -> None:
    """It ends with one line that says what a person can do, and nothing was moved."""
    cluster.start_node(node)
    assert node.process is not None
    assert node.process.wait(timeout=20) == EXIT_DAMAGE
    node.process = None
    assert not (node.data / "quarantine").exists()
    assert "`sos recover DIR --only NAME` to see what is left" in node.log_tail(1)


def _has_recovered(node: TestNode) -> bool:
    status = node.status()
    return status is not None and not any("sos recover" in line for line in status["warnings"])


def test_the_last_one_of_three_members_is_never_emptied(tmp_path: Path) -> None:
    """P1, protocols.md 1.2: who is a member now decides whether others can heal a node, not who was one once.

    What is left of it is used when a person asks for that.
    """
    with Cluster(tmp_path) as shrunk:
        shrunk.start()
        first, second, third = shrunk.nodes
        make_bucket(first)
        for node in (third, second):
            remove(shrunk, node, asked=first)
        put_ok(first, "k", b"only here")
        assert shrunk.stop_node(first) == 0
        disk, ids, clock = SystemDisk(), SystemIds(), SystemClock()
        with pytest.raises(StartRefused, match="the only member"):
            rejoin_empty(
                disk, str(first.data), ids=ids, clock=clock, listed=None, is_served=lambda _: True
            )
        _flip(first.data / "identity", 20)
        _refuses_damage(shrunk, first)
        (said,) = _recover([first])
        assert "MAY BE LOST" in said  # nothing tells whether it is a copy
        shrunk.start_node(first)
        shrunk.wait(lambda: _has_recovered(first), "its log holds the survivors' list")
        assert shrunk.stop_node(first) == 0
        _damage_catalog(first)
        _refuses_damage(shrunk, first)
        (said,) = _recover([first])
        assert "MAY BE LOST" not in said
        shrunk.start_node(first)
        shrunk.wait_ready()
        assert get(first, "k").body == b"only here"


def test_a_member_that_is_damaged_again_is_not_taken_for_the_only_one(tmp_path: Path) -> None:
    """Obeying that, where the others are out of reach, would make a second cluster."""
    cores = Cores(tmp_path, count=1)
    (node,), disk, ids = cores.nodes, SystemDisk(), SystemIds()
    path, now_ms = str(node.data), SystemClock().wall_ms()
    DataDirectory.create(disk, path, name="n1", ids=ids)
    back = DataDirectory.renew(disk, path, name="n1", ids=ids, wall_ms=now_ms, why="the first")
    leave_note(disk, path, Note(incarnation=back.identity.incarnation, why="the second"))
    with cores:
        assert node.process is not None
        assert node.process.wait(timeout=20) == EXIT_DAMAGE
        node.process = None
    (said,) = (line for line in node.log_path.read_text().splitlines() if "the second" in line)
    assert said.endswith(f"`sos rejoin {node.data}` does at once")


def _content(node: TestNode) -> dict[str, bytes]:
    """What nobody may touch before the others run without this node."""
    paths = [path for part in ("journal", "catalog") for path in (node.data / part).rglob("*")]
    return {
        str(path): path.read_bytes()
        for path in paths
        if path.is_file() and path.name != "lock.mdb"  # who looks into a catalog is noted there
    }


def _recover(nodes: list[TestNode]) -> list[str]:
    """All go on with what is left of their directories; what the command said on each."""
    options, said = ["--only", ",".join(node.name for node in nodes)], []
    for node in nodes:
        done = run_sos("recover", str(node.data), *options, "--yes")
        assert done.returncode == 0, done.stderr
        said.append(done.stdout)
        printed = (line.split()[3:] for line in said[0].splitlines() if "--only" in line)
        options = next(printed, options)
    return said


def _wait_damaged(cluster: Cluster, node: TestNode) -> str:
    """Until it says that it waits; what for."""

    def waits() -> str:
        status = node.status() or {}
        return " ".join(status["waiting"]) if status.get("is_damaged") else ""

    return cluster.wait(waits, f"{node.name} waits with its damage", deadline_s=60)


def test_a_damaged_majority_waits_and_loses_nothing(tmp_path: Path) -> None:
    """P1; protocols.md 1.2, 3.7: what two of three hold alone is still there when a person decides."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, second, third = cluster.nodes
        make_bucket(first)
        cluster.wait_in_sync()
        assert cluster.stop_node(third) == 0
        for key, body in _OBJECTS.items():
            put_ok(first, key, body)
        for node in (first, second):
            assert cluster.stop_node(node) == 0
            _damage_catalog(node)
        before = {node.name: _content(node) for node in (first, second)}

        for node in cluster.nodes:
            cluster.start_node(node)

        for node in (first, second):
            assert "until a majority of the members runs without it" in _wait_damaged(cluster, node)
        cluster.wait(
            lambda: (
                (third.status() or {}).get("without_data") == {"n1": "damaged", "n2": "damaged"}
            ),
            "n3 knows why nobody leads",
        )
        for node in cluster.nodes:
            assert put(node, "k0", b"x") == 503
            assert cluster.stop_node(node) == 0
        assert {node.name: _content(node) for node in (first, second)} == before

        said = _recover(cluster.nodes)
        for text in said:
            assert "MAY BE LOST" not in text
        assert ["made again from its journal" in text for text in said] == [True, True, False]
        for node in cluster.nodes:
            cluster.start_node(node)
        cluster.wait_ready()
        for node in cluster.nodes:
            for key, body in _OBJECTS.items():
                assert get(node, key).body == body


@pytest.mark.parametrize("missed", [1, 20])
def test_who_has_only_its_catalog_brings_the_others_up_to_date(tmp_path: Path, missed: int) -> None:
    """Protocols.md 3.7: its log is made anew, and whoever lacks what came before gets a copy of the catalog."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, second, third = cluster.nodes
        make_bucket(first)
        put_ok(first, "before", _OBJECTS["k0"])  # all have it; the damage is in these bytes
        cluster.wait_in_sync()
        cluster.wait(lambda: _knows_committed(second), "it noted how far it is", deadline_s=10)
        assert cluster.stop_node(second) == 0
        for number in range(missed):
            put_ok(first, f"k{number}", b"not on n2")
        assert get(first, f"k{missed - 1}").body == b"not on n2"  # so it is in its catalog
        for node in (first, third):
            assert cluster.stop_node(node) == 0
        _damage_journal(first)
        shutil.rmtree(third.data)
        _recover([first, second])
        cluster.start_node(first)

        status = cluster.wait(first.status, "it runs", deadline_s=20)
        assert status["quorum_impossible"] == ["n2"]  # all survivors are needed, not a majority
        cluster.start_node(second)

        cluster.wait_ready([first, second])
        assert get(second, f"k{missed - 1}").body == b"not on n2"


def _knows_committed(node: TestNode) -> bool:
    """What stands in the hint that a start begins with, which is written once a second."""
    status = node.status()
    assert status is not None
    data = (node.data / "journal" / "progress").read_bytes()
    progress = parse_progress(data, _incarnation(node))
    return progress is not None and progress.commit_index == status["commit_index"]


def test_members_that_are_all_damaged_keep_what_they_have(cluster: Cluster) -> None:
    """P1, protocols.md 2.5, 3.7: after a power cut nobody makes a new cluster, and catalogs without journals go on.

    The last test: it leaves a cluster in another epoch behind.
    """
    _wait_three_voters(cluster)
    for node in cluster.nodes:
        assert cluster.stop_node(node) == 0
        # As if the damage before it were long ago: a second one within minutes is that of the disk.
        shutil.rmtree(node.data / "quarantine")
        _damage_journal(node)
    for node in cluster.nodes:
        cluster.start_node(node)

    for node in cluster.nodes:
        assert "journal" in _wait_damaged(cluster, node)
    first = cluster.nodes[0]
    cluster.wait(lambda: _sees_others(first), "n1, which would propose, sees both others")
    for node in cluster.nodes:
        status = node.status()
        assert status is not None
        assert status["cluster_id"] is None
        assert put(node, "k0", b"x") == 503
        assert not (node.data / "quarantine").exists()
        assert cluster.stop_node(node) == 0

    for text in _recover(cluster.nodes):
        assert "MAY BE LOST: what was acknowledged after entry" in text
    for node in cluster.nodes:
        cluster.start_node(node)
    cluster.wait_ready()
    for node in cluster.nodes:
        for key, body in _OBJECTS.items():
            assert get(node, key).body == body


@needs("strace")
@pytest.mark.parametrize(
    ("name", "calls", "error"),
    [("only-member", "%%stat", "ENOMEM"), ("damaged.tmp", "openat", "EMFILE")],
)
def test_no_memory_while_damage_is_noted_is_a_shortage(
    tmp_path: Path, name: str, calls: str, error: str
) -> None:
    """It was a traceback. Not 76, after which nobody starts the node: the next start finds the damage again."""
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        node.data.mkdir()
        directory = DataDirectory.create(SystemDisk(), str(node.data), name="n1", ids=SystemIds())
        directory.write_formed(
            cluster_id=formation().cluster_id, record=encode_formation(formation())
        )
        shutil.rmtree(node.data / "journal")
        del cluster.variables["SOS_ROOT_ACCESS_KEY"], cluster.variables["SOS_ROOT_SECRET_KEY"]
        tracer = ("strace", "-f", "-qq", "--seccomp-bpf", "-o", os.devnull, "-e", f"trace={calls}")
        fault = ("-P", str(node.data / name), "-e", f"inject={calls}:error={error}")

        node.prefix = (*tracer, *fault)
        cluster.start_node(node)

        assert node.process is not None
        assert node.process.wait(timeout=30) == EXIT_SHORT
        assert "Traceback" not in node.log_path.read_text()
