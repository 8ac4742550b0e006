"""Kills and restarts a process of a real node at each failpoint on the path of a PUT.

All cases share one cluster. Every failpoint is armed at start-up behind a gate, a file that the
case creates. Each node has its own gate directory, so a case chooses which node's process dies.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from sos.base.errors import EXIT_DISK
from sos.base.failpoints import NAMES
from tests.support.cluster.nodes import Cluster, is_alive
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    blobs_on_disk,
    check_all,
    check_disk,
    content,
    get_settled,
    make_bucket,
    put,
    put_ok,
    referenced_blobs,
    request,
    temporary_files,
    until,
    wait_in_sync,
)
from tests.support.faults.gates import arm, gate_of, restart

INLINE, ONE_BLOCK, BLOCKS = 3000, 20 * KIB, 3 * MIB // 2
# Longer than any upload here, but short enough for the test to observe the sweep.
ORPHAN_AGE_S = 8.0
SETTINGS = {
    "SOS_TEST_ORPHAN_AGE_S": str(ORPHAN_AGE_S),
    "SOS_TEST_SWEEP_PERIOD_S": "0.5",
    "SOS_TEST_UNLINK_DELAY_S": "0.5",
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(64 * KIB),  # The log switches segments every few PUTs.
}
PUT_PATH = ("put.", "raft.propose.", "journal.", "apply.", "ack.")


@dataclass(frozen=True)
class Case:
    """Which process dies at which failpoint during a PUT of ``size`` bytes."""

    point: str
    role: str  # "coordinator" and "replica" kill a gateway. "leader" and "follower" kill a core.
    size: int
    # The value that the key must have afterwards: "old", "new", or "" if the response decides.
    after: str = ""

    def __str__(self) -> str:
        kind = {INLINE: "inline", ONE_BLOCK: "block", BLOCKS: "blocks"}[self.size]
        return f"{self.point}-{self.role}-{kind}"


CASES = (
    *(
        Case(point, "coordinator", size, "old")
        for point, size in (
            ("put.spool.created", ONE_BLOCK),
            ("put.spool.written", BLOCKS),
            ("put.spool.synced", ONE_BLOCK),
            ("put.blob.renamed", BLOCKS),
            ("put.blob.dirsynced", ONE_BLOCK),
            ("put.replicate.sent", BLOCKS),
            ("put.replicate.one_ack", ONE_BLOCK),
            ("put.replicate.quorum", ONE_BLOCK),
            ("put.replicate.quorum", BLOCKS),
        )
    ),
    *(
        Case(point, "replica", size)
        for point, size in (
            ("put.spool.created", BLOCKS),
            ("put.spool.written", ONE_BLOCK),
            ("put.spool.synced", BLOCKS),
            ("put.blob.renamed", ONE_BLOCK),
            ("put.blob.dirsynced", BLOCKS),
        )
    ),
    Case("ack.before_send", "coordinator", INLINE, "new"),
    Case("ack.before_send", "coordinator", BLOCKS, "new"),
    Case("raft.propose.before", "leader", INLINE),
    Case("raft.propose.after", "leader", ONE_BLOCK),
    Case("journal.append.before_sync", "leader", INLINE),
    Case("journal.append.before_sync", "follower", INLINE),
    Case("journal.append.after_sync", "leader", ONE_BLOCK),
    Case("journal.append.after_sync", "follower", INLINE),
    Case("journal.segment.switch", "leader", INLINE),
    Case("journal.segment.switch", "follower", INLINE),
    Case("apply.before_txn", "leader", INLINE),
    Case("apply.before_txn", "follower", ONE_BLOCK),
    Case("apply.in_command", "follower", INLINE),
    Case("apply.in_txn", "leader", ONE_BLOCK),
    Case("apply.in_txn", "follower", INLINE),
    Case("apply.after_commit", "leader", INLINE),
    Case("apply.after_commit", "follower", INLINE),
)


def _points_of_a_put() -> list[str]:
    return sorted(name for name in NAMES if name.startswith(PUT_PATH))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes with every failpoint of a PUT armed behind its gate."""
    with Cluster(tmp_path_factory.mktemp("put"), environment=SETTINGS) as running:
        for node in running.nodes:
            arm(node, _points_of_a_put())
        running.start()
        make_bucket(running.nodes[0])
        yield running


@dataclass
class Acknowledged:
    """The objects that every later read must return, accumulated over all cases in this file."""

    bodies: dict[str, bytes]


@pytest.fixture(scope="module")
def acknowledged() -> Acknowledged:
    return Acknowledged({})


def test_every_put_failpoint_has_a_case() -> None:
    """Fails if a failpoint of a PUT is added without a test case."""
    assert {case.point for case in CASES} == set(_points_of_a_put())


@pytest.mark.parametrize("case", CASES, ids=str)
def test_put_is_atomic_across_a_kill(
    cluster: Cluster, acknowledged: Acknowledged, case: Case
) -> None:
    """P1, P3, P5: acknowledged writes survive, others are atomic, and all nodes agree."""
    leader = cluster.leader()
    coordinator, other = (node for node in cluster.nodes if node is not leader)
    victim = {"coordinator": coordinator, "replica": other, "leader": leader, "follower": other}[
        case.role
    ]
    process = "core" if case.role in ("leader", "follower") else "gateway-0"
    key = str(case)
    # The one-block cases write a new key.
    old = None if case.size == ONE_BLOCK else content(f"{key}-old", case.size)
    if old is not None:
        put_ok(leader, key, old)
    pid = victim.children()[process]
    gate = gate_of(victim, case.point)
    gate.touch()

    possible: list[bytes | None] = [old]
    try:
        # Only some PUTs switch segments. The first PUT reaches all other failpoints.
        for attempt in range(40):
            new = content(f"{key}-{attempt}", case.size)
            status = put(coordinator, key, new)
            if status == 200:
                possible = [new]
            elif status is None or status == 500:
                possible.append(new)
            if not is_alive(pid) or not case.point.startswith("journal.segment"):
                break
        until(lambda: not is_alive(pid), "the process dies at its failpoint", 20)
    finally:
        gate.unlink()
    restart(cluster, victim, process, pid)

    shown = [get_settled(node, key) for node in cluster.nodes]
    assert all(reply.status in (200, 404) for reply in shown)
    bodies = {reply.body if reply.status == 200 else None for reply in shown}
    assert len(bodies) == 1, "the nodes differ"
    body = bodies.pop()
    assert body in possible
    if case.after:
        assert body == {"old": old, "new": new}[case.after]
    if body is not None:
        acknowledged.bodies[key] = body
    for node in cluster.nodes:
        cluster.wait(lambda node=node: not temporary_files(node), "no temporary file is left")  # type: ignore[misc]


def test_retry_after_a_lost_response(cluster: Cluster, acknowledged: Acknowledged) -> None:
    """After a commit with a lost response, a plain retry succeeds and If-None-Match gets 412."""
    leader = cluster.leader()
    coordinator = next(node for node in cluster.nodes if node is not leader)
    gate = gate_of(coordinator, "ack.before_send")
    pid = coordinator.children()["gateway-0"]
    gate.touch()
    assert put(coordinator, "lost-answer", b"once") is None
    gate.unlink()
    restart(cluster, coordinator, "gateway-0", pid)

    conditional = request(
        coordinator,
        "PUT",
        f"/{BUCKET}/lost-answer",
        body=b"twice",
        headers=(("if-none-match", "*"),),
    )

    assert conditional.status == 412
    assert get_settled(leader, "lost-answer").body == b"once"
    assert put(coordinator, "lost-answer", b"again") == 200
    acknowledged.bodies["lost-answer"] = b"again"


@pytest.mark.parametrize("role", ["coordinator", "replica"])
def test_blob_io_error_stops_the_node(
    cluster: Cluster, acknowledged: Acknowledged, role: str
) -> None:
    """P19: the node exits with EXIT_DISK and acknowledges nothing after the error."""
    victim, other = cluster.nodes[2], cluster.nodes[0]
    assert cluster.stop_node(victim) == 0
    gate = gate_of(victim, "eio")
    armed = victim.environment["SOS_FAILPOINTS"]
    victim.environment["SOS_FAILPOINTS"] = f"put.spool.written=eio@{gate}"
    cluster.start_node(victim)
    cluster.wait_ready()
    process = victim.process
    assert process is not None
    key, body = f"eio-{role}", content(f"eio-{role}", BLOCKS)
    gate.touch()

    status = put(victim if role == "coordinator" else other, key, body)

    if role == "coordinator":
        assert status is None
    else:
        assert status == 200  # The other two nodes form a quorum.
        acknowledged.bodies[key] = body
    assert process.wait(timeout=20) == EXIT_DISK
    victim.process = None
    assert put(victim, "after-eio", b"x") is None
    gate.unlink()
    victim.environment["SOS_FAILPOINTS"] = armed
    cluster.start_node(victim)
    cluster.wait_ready()


def test_sweep_after_the_kills_removes_only_orphans(
    cluster: Cluster, acknowledged: Acknowledged
) -> None:
    """P1, P13, P14: every node removes the orphans of earlier cases and keeps referenced blobs."""
    for node in cluster.nodes:
        wait_in_sync(cluster, node)

    def is_clean() -> bool:
        return all(
            blobs_on_disk(node) == {record.blob for record in referenced_blobs(node)}
            for node in cluster.nodes
        )

    cluster.wait(is_clean, "orphans are swept", deadline_s=90)
    for node in cluster.nodes:
        assert check_disk(node) >= 10
    check_all(cluster, acknowledged.bodies)
