"""A node with a damaged directory rejoins automatically as an empty member and keeps its blobs."""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from copy import replace
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DAMAGE, EXIT_SHORT, StartRefused
from sos.base.timing.clock import SystemClock, SystemIds
from sos.catalog.schema.codec import encode_formation
from sos.cluster.bootstrap.identity import DataDirectory, read_identity
from sos.cluster.bootstrap.quarantine import DamageNote, leave_note
from sos.cluster.recovery.rebuild import rejoin_empty
from sos.host.storage.disk import SystemDisk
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
from tests.support.faults.strace import only_path
from tests.support.samples.catalog import formation


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running cluster with inline objects and blobs."""
    environment = {"SOS_TEST_WIPED_AWAY_S": "1"}
    with Cluster(tmp_path_factory.mktemp("rebuild"), environment=environment) as running:
        first = running.nodes[0]
        # An extra start, so that a test can roll the node back to an earlier boot number.
        running.start_node(first)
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
    """Flip a bit in an object's body in the log, where only the checksum detects it."""
    segment = min((node.data / "journal").glob("*.seg"))
    _flip(segment, segment.read_bytes().index(_OBJECTS["k0"]))


def _damage_catalog(node: TestNode) -> None:
    current = (node.data / "catalog" / "current").read_text().strip()
    os.truncate(node.data / "catalog" / current / "data.mdb", 8192)


def _roll_back(node: TestNode) -> None:
    """Reset the boot number in place, as restoring a block-level snapshot would."""
    disk = SystemDisk()
    found = read_identity(disk, str(node.data))
    assert found is not None
    DataDirectory(disk, str(node.data), found.identity)._write(replace(found.identity, boot=0))


def _wait_three_voters(cluster: Cluster) -> None:
    """Wait until every node sees three voters that are in sync.

    The cluster has two members between the removal of a lost incarnation and the promotion of the
    new one. A second loss during that time would break the quorum.
    """

    def sees_three_voters(node: TestNode) -> bool:
        members = (node.status() or {}).get("members", [])
        return len(members) == 3 and all(m["voter"] and m["in_sync"] for m in members)

    cluster.wait(lambda: all(map(sees_three_voters, cluster.nodes)), "three voters", deadline_s=60)


@pytest.mark.parametrize(
    ("number", "damage", "fragment"),
    [
        (1, _damage_journal, "journal"),
        (2, _damage_catalog, "catalog"),
        (0, _roll_back, "older state"),
    ],
    ids=["journal", "catalog", "rolled back"],
)
def test_damaged_part_is_quarantined_and_rebuilt(
    cluster: Cluster, number: int, damage: Callable[[TestNode], None], fragment: str
) -> None:
    """P7, P16: the node gets a new incarnation, keeps its blobs and serves all objects again.

    The damaged files move to quarantine, and the status reports them.
    """
    node = cluster.nodes[number]
    _wait_three_voters(cluster)
    old, blobs = _incarnation(node), blobs_on_disk(node)
    assert blobs
    assert cluster.stop_node(node) == 0
    damage(node)

    cluster.start_node(node)

    cluster.wait(
        lambda: (s := node.status()) is not None and (s["ready"] or not s["node"].endswith(old)),
        "the node is ready or has a new incarnation",
        deadline_s=60,  # The node starts twice.
    )
    assert _incarnation(node) != old
    assert blobs <= blobs_on_disk(node)
    quarantined = list((node.data / "quarantine").iterdir())
    assert len(quarantined) == 1
    assert quarantined[0].name.endswith(old)
    assert sorted(path.name for path in quarantined[0].iterdir()) == ["catalog", "journal", "why"]
    assert fragment in (quarantined[0] / "why").read_text()
    status = node.status()
    assert status is not None
    assert any(fragment in line and str(quarantined[0]) in line for line in status["warnings"])
    wait_in_sync(cluster, node)
    for key, body in _OBJECTS.items():
        assert get(node, key).body == body


def _sees_others(node: TestNode) -> bool:
    """Return whether the node has connected to n2 and n3 since it began to wait."""
    lines = node.log_path.read_text().rpartition('"core.damaged.waits"')[2].splitlines()
    mine = [line for line in lines if '"transport.connected"' in line]
    return all(any(f'"peer": "{name}@' in line for line in mine) for name in ("n2", "n3"))


def _refuses_damage(cluster: Cluster, node: TestNode) -> None:
    """Check that the node exits with one line of advice and moves nothing to quarantine."""
    cluster.start_node(node)
    assert node.process is not None
    assert node.process.wait(timeout=20) == EXIT_DAMAGE
    node.process = None
    assert not (node.data / "quarantine").exists()
    assert "`sos recover DIR --only NAME` to see what is left" in node.log_tail(1)


def _has_recovered(node: TestNode) -> bool:
    status = node.status()
    return status is not None and not any("sos recover" in line for line in status["warnings"])


def test_last_remaining_member_is_never_emptied(tmp_path: Path) -> None:
    """P1: the current member list, not a past one, decides whether peers can rebuild a node.

    The node's remaining data is used once the operator runs `sos recover`.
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
        (output,) = _recover([first])
        # Without a readable identity, the directory could be a stale copy.
        assert "MAY BE LOST" in output
        shrunk.start_node(first)
        shrunk.wait(lambda: _has_recovered(first), "the survivors' list is in the log")
        assert shrunk.stop_node(first) == 0
        _damage_catalog(first)
        _refuses_damage(shrunk, first)
        (output,) = _recover([first])
        assert "MAY BE LOST" not in output
        shrunk.start_node(first)
        shrunk.wait_ready()
        assert get(first, "k").body == b"only here"


def test_member_damaged_twice_is_not_treated_as_the_sole_member(tmp_path: Path) -> None:
    """Following the advice for a sole member would split a cluster whose peers are unreachable."""
    cores = Cores(tmp_path, count=1)
    (node,), disk, ids = cores.nodes, SystemDisk(), SystemIds()
    path, now_ms = str(node.data), SystemClock().wall_ms()
    DataDirectory.create(disk, path, name="n1", ids=ids)
    back = DataDirectory.renew(disk, path, name="n1", ids=ids, wall_ms=now_ms, why="the first")
    leave_note(disk, path, DamageNote(incarnation=back.identity.incarnation, why="the second"))
    with cores:
        assert node.process is not None
        assert node.process.wait(timeout=20) == EXIT_DAMAGE
        node.process = None
    (output,) = (line for line in node.log_path.read_text().splitlines() if "the second" in line)
    assert output.endswith(f"`sos rejoin {node.data}` does at once")


def _content(node: TestNode) -> dict[str, bytes]:
    """Return the log and catalog files, which must stay until a quorum runs without the node."""
    paths = [path for part in ("journal", "catalog") for path in (node.data / part).rglob("*")]
    return {
        str(path): path.read_bytes()
        for path in paths
        # Any reader of the catalog writes to lock.mdb.
        if path.is_file() and path.name != "lock.mdb"
    }


def _recover(nodes: list[TestNode]) -> list[str]:
    """Run `sos recover` on each node's directory, and return the output of each run."""
    options, output = ["--only", ",".join(node.name for node in nodes)], []
    for node in nodes:
        done = run_sos("recover", str(node.data), *options, "--yes")
        assert done.returncode == 0, done.stderr
        output.append(done.stdout)
        printed = (line.split()[3:] for line in output[0].splitlines() if "--only" in line)
        options = next(printed, options)
    return output


def _wait_damaged(cluster: Cluster, node: TestNode) -> str:
    """Wait until the node reports damage, and return what it is waiting for."""

    def waits() -> str:
        status = node.status() or {}
        return " ".join(status["waiting"]) if status.get("is_damaged") else ""

    return cluster.wait(waits, f"{node.name} reports its damage", deadline_s=60)


def test_a_damaged_majority_waits_and_loses_nothing(tmp_path: Path) -> None:
    """P1: writes that only the two damaged nodes hold survive until the operator recovers them."""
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
            "n3 reports why there is no leader",
        )
        for node in cluster.nodes:
            assert put(node, "k0", b"x") == 503
            assert cluster.stop_node(node) == 0
        assert {node.name: _content(node) for node in (first, second)} == before

        output = _recover(cluster.nodes)
        for text in output:
            assert "MAY BE LOST" not in text
        assert ["rebuilt from its journal" in text for text in output] == [True, True, False]
        for node in cluster.nodes:
            cluster.start_node(node)
        cluster.wait_ready()
        for node in cluster.nodes:
            for key, body in _OBJECTS.items():
                assert get(node, key).body == body


@pytest.mark.parametrize("missed", [1, 20])
@pytest.mark.long_except("1")
def test_survivor_without_a_log_updates_its_peers_by_snapshot(tmp_path: Path, missed: int) -> None:
    """The log is recreated, and a peer that lacks earlier entries gets a catalog snapshot."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, second, third = cluster.nodes
        make_bucket(first)
        # All nodes have this object, and the test later corrupts its bytes in the log.
        put_ok(first, "before", _OBJECTS["k0"])
        cluster.wait_in_sync()
        cluster.wait(lambda: _knows_committed(second), "n2 saved its progress", deadline_s=10)
        assert cluster.stop_node(second) == 0
        for number in range(missed):
            put_ok(first, f"k{number}", b"not on n2")
        # The read proves that the entry is applied to n1's catalog.
        assert get(first, f"k{missed - 1}").body == b"not on n2"
        for node in (first, third):
            assert cluster.stop_node(node) == 0
        _damage_journal(first)
        shutil.rmtree(third.data)
        _recover([first, second])
        cluster.start_node(first)

        status = cluster.wait(first.status, "n1 is running", deadline_s=20)
        # Recovery needs all survivors, not just a majority.
        assert status["quorum_impossible"] == ["n2"]
        cluster.start_node(second)

        cluster.wait_ready([first, second])
        assert get(second, f"k{missed - 1}").body == b"not on n2"


def _knows_committed(node: TestNode) -> bool:
    """Return whether the progress hint, written once a second, has the current commit index."""
    status = node.status()
    assert status is not None
    data = (node.data / "journal" / "progress").read_bytes()
    progress = parse_progress(data, _incarnation(node))
    return progress is not None and progress.commit_index == status["commit_index"]


def test_members_that_are_all_damaged_keep_their_data(cluster: Cluster) -> None:
    """P1: nodes that are all damaged form no new cluster, and recover from their catalogs alone.

    A power loss can cause this. The test must be the last user of the shared cluster, because it
    leaves the cluster in a new epoch.
    """
    _wait_three_voters(cluster)
    for node in cluster.nodes:
        assert cluster.stop_node(node) == 0
        # Remove the record of earlier damage. A second case within minutes would be attributed to a
        # failing disk.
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
def test_resource_shortage_while_recording_damage_allows_a_restart(
    tmp_path: Path, name: str, calls: str, error: str
) -> None:
    """Exit code 76 would needlessly prevent a restart: the next start finds the damage again."""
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
        fault = (*only_path(node.data, name), "-e", f"inject={calls}:error={error}")

        node.prefix = (*tracer, *fault)
        cluster.start_node(node)

        assert node.process is not None
        assert node.process.wait(timeout=30) == EXIT_SHORT
        assert "Traceback" not in node.log_path.read_text()
