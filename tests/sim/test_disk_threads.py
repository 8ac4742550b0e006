"""Raft while its journal and apply run in threads. Each tick also checks the order of indexes."""

from contextlib import closing
from copy import replace
from functools import partial

import pytest

from sos.base.errors import EXIT_DISK, MajorityLostWrites
from sos.raft.api import Applied, ProposeOutcome, Unknown
from sos.raft.messages import Append, encode
from sos.raft.node import RaftNode
from sos.raft.snapshot import SnapshotPoint
from tests.support.crash.calls import _read
from tests.support.faults.corruption import corrupt_inline_body
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.status import status
from tests.support.node_sim.workloads.clients import BUCKET, body_of
from tests.support.raft_sim.cluster import Bed, BedSettings, Host

_FINE_STEP_S = 1e-5  # Shorter than the time between two ticks.


def _start(nodes: int = 3, **settings) -> tuple[Bed, Host, list[Host]]:
    """Return a settled cluster, its leader and its followers."""
    bed = Bed(1, BedSettings(nodes=nodes, threads=True, **settings))
    for host in bed.hosts.values():
        host.threads.fast_share = 0.0
    bed.settle()
    leader = bed.wait_leader()
    return bed, leader, [host for host in bed.hosts.values() if host is not leader]


def _write(bed: Bed, host: Host, count: int = 1) -> list[ProposeOutcome]:
    outcomes: list[ProposeOutcome] = []
    for _ in range(count):
        bed.write(host, padding=600, then=outcomes.append)
    return outcomes


def _is_applied(bed: Bed, outcomes: list[ProposeOutcome], within_s: float = 1.0) -> bool:
    bed.world.wait_for(lambda: bool(outcomes), within_s)
    return any(isinstance(outcome, Applied) for outcome in outcomes)


def _assert_takeover(bed: Bed, followers: list[Host], within_s: float = 2.0) -> None:
    assert bed.world.wait_for(lambda: bed.leader() in followers, within_s)
    assert _is_applied(bed, _write(bed, bed.leader()), 3.0)
    bed.check()


def _assert_survives_power_cut(bed: Bed) -> None:
    bed.power_cut_everywhere()
    bed.heal()
    bed.settle()


@pytest.mark.parametrize("nodes", [1, 3])
def test_write_waits_for_the_sync_of_the_leader(nodes):
    """P12: the leader commits nothing that only the others have synced."""
    bed, leader, _ = _start(nodes)
    leader.threads.hang(0.8)

    outcomes = _write(bed, leader)

    assert not _is_applied(bed, outcomes, 0.7)
    assert _is_applied(bed, outcomes)
    _assert_survives_power_cut(bed)


def test_write_waits_for_the_sync_of_a_follower():
    """P12: followers whose disks hang acknowledge nothing, but still confirm reads."""
    bed, leader, followers = _start()
    for host in followers:
        host.threads.hang(3.0)
    read_indexes = []

    outcomes = _write(bed, leader)
    bed.world.run_for(2.5)
    bed.read(leader, read_indexes.append)

    assert not _is_applied(bed, outcomes, 0.2)
    assert read_indexes == [leader.raft.commit_index]
    assert _is_applied(bed, outcomes)
    _assert_survives_power_cut(bed)


def test_single_node_loses_nothing_in_power_cuts_during_its_calls():
    """P1: the power is cut until three writes have been torn."""
    bed, node, _ = _start(1, kept_bytes=0)
    for _ in range(500):
        assert _is_applied(bed, _write(bed, node))
        node.threads.hang(1.0)
        _write(bed, node, 2)
        bed.world.run_for(0.01)
        _assert_survives_power_cut(bed)
        if bed.world.counts["torn_tail"] == 3:
            break

    assert bed.world.counts["torn_tail"] == 3


def test_compaction_stops_at_the_durable_index_of_the_catalog():
    """P1: a power cut undoes the last transactions, and the journal must replay them."""
    bed, node, _ = _start(1, kept_bytes=0)
    bed.sync_every = 10**9
    _write(bed, node, 20)
    bed.world.run_for(1.0)

    node.run(lambda raft: raft.compact(node.machine.durable_index))
    bed.world.run_for(0.5)

    assert node.machine.index >= node.machine.durable_index + 20
    _assert_survives_power_cut(bed)


def test_commit_is_not_capped_at_an_entry_of_an_older_term():
    """P12: a new leader commits nothing until it has synced its own first entry."""
    bed, former, (leader, *followers) = _start(5)
    committed = former.raft.commit_index
    former.threads.hang(0.5)
    _write(bed, former)
    bed.world.run_for(0.3)
    former.kill(power=True)

    leader.campaign()
    leader.threads.hang(0.8)
    bed.world.run_for(0.6)

    assert leader.journal.synced_index == committed + 1
    assert {leader.raft.match_index(host.name) for host in followers} == {committed + 2}
    assert leader.raft.commit_index == committed
    assert bed.world.wait_for(lambda: leader.raft.commit_index == committed + 2, 1.0)
    _assert_survives_power_cut(bed)


def test_unsynced_entry_that_a_snapshot_shows_committed_is_not_replaced():
    """P1: a delayed append of a deposed leader arrives while the entry's sync hangs."""
    _, leader, (follower, deposed) = _start()
    previous = follower.journal.last_index
    term = follower.journal.term_at(previous)
    follower.threads.hang(5.0)
    follower.run(
        lambda raft: raft.on_frame(
            leader.name, encode(Append(term, previous, previous, term, [term], [b"\1"]))
        )
    )
    entries = ((b"\1", previous, term), (b"\1", previous + 1, term))
    point = SnapshotPoint(index=previous + 1, term=term, entries=entries)
    members = follower.raft.members
    follower.run(lambda raft: raft.install(point, members, lambda: None))
    delayed = encode(Append(term + 1, previous, previous, term, [term + 1], [b"\1"]))

    with pytest.raises(MajorityLostWrites):
        follower.raft.on_frame(deposed.name, delayed)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(("call", "error"), [("fdatasync", "eio"), ("pwrite", "short")])
def test_failed_call_in_the_thread_stops_the_leader(nodes, call, error):
    """P19: neither a failed sync nor a disk that fills during a write is acknowledged."""
    bed, leader, _ = _start(nodes)
    bed.may_stop = lambda host, stop: host is leader and stop.exit_code == EXIT_DISK
    leader.disk.fail(call, 1, error, part=".seg")

    assert not _is_applied(bed, _write(bed, leader))

    assert not leader.is_up
    _assert_survives_power_cut(bed)


@pytest.mark.parametrize("worker", ["journal", "apply"])
def test_close_waits_for_the_call_in_flight(worker):
    """P1: the proposal is answered once, and its entry is durable."""
    bed, node, _ = _start(1)
    index = node.journal.last_index + 1
    outcomes = _write(bed, node)
    thread = node.threads.workers[worker]
    assert bed.world.wait_for(lambda: not thread.call.has_ended, 1.0, _FINE_STEP_S)

    node.run(RaftNode.close)

    assert thread.call.has_ended
    assert (len(outcomes), node.machine.held_bytes) == (1, 0)
    _assert_survives_power_cut(bed)
    assert bed.checker.places == {1: [index]}


def test_unsynced_entries_are_bounded():
    """P18: a member whose disk hangs stops taking entries, and catches up afterwards."""
    bed, leader, (follower, _) = _start(raft=replace(BedSettings().raft, unsynced_bytes_max=1000))
    for host in (leader, follower):
        host.threads.hang(0.8)
        _write(bed, leader, 6)
        bed.world.run_for(0.7)

        assert host.journal.last_index - host.journal.synced_index == 2
        bed.world.run_for(1.0)
        bed.settle()
    assert len(bed.checker.acked) == 12


def test_leader_whose_disk_hangs_hands_over():
    """P17: one election suffices."""
    bed, leader, followers = _start()
    term = leader.raft.term
    leader.threads.hang(30.0)

    _write(bed, leader)

    _assert_takeover(bed, followers)
    assert bed.leader().raft.term == term + 1


def test_leader_hands_over_as_quickly_after_the_hang_of_a_follower():
    bed, leader, followers = _start()
    followers[0].threads.hang(10.0)
    for _ in range(21):
        _write(bed, leader)
        bed.world.run_for(0.5)
    leader.threads.hang(30.0)

    _write(bed, leader)

    _assert_takeover(bed, followers)


def test_former_leader_names_its_successor_without_writing_to_the_hung_disk():
    """P17: saving the new term would block the loop, which must forward its clients' writes."""
    bed, leader, followers = _start()
    term = leader.raft.term
    leader.threads.hang(30.0)

    outcomes = _write(bed, leader)

    _assert_takeover(bed, followers)
    assert outcomes == [Unknown()]
    assert (leader.raft.term, leader.raft.leader) == (term, bed.leader().raft.self_id)
    assert bed.world.wait_for(lambda: leader.raft.term == term + 1, 31.0)
    bed.settle()


def test_overdue_leader_steps_down_if_no_voter_takes_over(monkeypatch):
    """P17: it does not campaign again, although its log is as long as any other."""
    monkeypatch.setattr(RaftNode, "_request_transfer", lambda _: None)
    bed, leader, followers = _start()
    leader.threads.hang(30.0)

    _write(bed, leader)

    _assert_takeover(bed, followers, 6.0)


def test_leader_whose_disk_hangs_during_apply_hands_over():
    """P17: the only write is synced already, so the leader must probe its disk."""
    bed, leader, followers = _start()
    raft = leader.raft
    outcomes = _write(bed, leader)
    assert bed.world.wait_for(lambda: raft.commit_index > raft.applied_index, 1.0, _FINE_STEP_S)

    leader.threads.hang(30.0)

    _assert_takeover(bed, followers, 2.5)
    assert not _is_applied(bed, outcomes)


@pytest.mark.parametrize(("nodes", "paused_count"), [(3, 3), (2, 1)])
def test_leader_stays_unless_a_majority_without_it_has_working_disks(nodes, paused_count):
    """P17: a pause of 8 s causes no election."""
    bed, leader, followers = _start(nodes)
    term = leader.raft.term
    for host in [leader, *followers][:paused_count]:
        host.threads.hang(8.0)

    _write(bed, leader)
    bed.world.run_for(10.0)

    assert _is_applied(bed, _write(bed, leader))
    assert (leader.raft.term, bed.world.counts["disk_overdue"]) == (term, 0)
    bed.settle()


def _start_with_lagging_follower() -> tuple[Bed, Host, list[Host]]:
    """The first follower is down, and lacks entries that the leader has only on its disk."""
    bed, leader, followers = _start(kept_bytes=100_000)
    followers[0].kill()
    _write(bed, leader, 20)
    assert bed.world.wait_for(lambda: len(bed.checker.acked) == 20, 3.0)
    bed.world.run_for(3.0)
    return bed, leader, followers


def test_lagging_follower_is_fed_by_the_thread(monkeypatch):
    """P17: the loop does not read old entries itself."""
    bed, leader, followers = _start_with_lagging_follower()
    begin = leader.disk.begin
    readers = set()

    def note_reader(operation, path):
        if operation == "pread":
            readers.add(leader.threads.current)
        return begin(operation, path)

    monkeypatch.setattr(leader.disk, "begin", note_reader)
    followers[0].start()
    bed.settle(3.0)

    assert readers == {"journal"}
    assert not bed.world.counts["snapshot_wanted"]


def test_leader_hands_over_if_a_lagging_follower_waits_for_its_hung_disk():
    """P17: that follower cannot catch up, so no majority ever holds the new entry."""
    bed, leader, followers = _start_with_lagging_follower()
    leader.threads.hang(30.0)
    _write(bed, leader)

    followers[0].start()

    _assert_takeover(bed, followers, 4.0)


def _delay_apply(machine, seconds):
    worker = machine.threads.workers["apply"]
    advance_in = worker._advance_in
    worker._advance_in = lambda _: advance_in(seconds)


class _ThreadedCluster(Cluster):
    uses_threads = True

    def start(self) -> None:
        for machine in self.machines.values():
            machine.threads.fast_share = 0.0
        super().start()


@pytest.mark.parametrize("cluster_type", [_ThreadedCluster])
def test_write_through_the_leader_whose_disk_hangs_succeeds(run):
    """P17: the former leader forwards the write to its successor."""
    run.asked, _, _ = run.roles()
    world = run.cluster.world
    world.run_for(5.0)
    run.asked.threads.hang(30.0)
    began_s = world.now

    run.put("during-hang", 300)

    assert "during-hang" in run.stored
    assert run.answered_at - began_s < 3.0
    world.run_for(30.0)
    run.check_everywhere()


@pytest.mark.parametrize("cluster_type", [_ThreadedCluster])
def test_whole_nodes_survive_a_compaction_a_hung_leader_and_a_power_cut(run):
    """P1 P12 P17: the power fails everywhere while the former leader's call still hangs."""
    leader, run.asked, _ = run.roles()
    world = run.cluster.world
    world.run_for(5.0)  # The loops of a new cluster still save their TLS state.
    run.put("in-transaction", 300)
    leader.core.loop.call_soon(leader.member.storage.compaction.start)
    run.until(lambda: world.counts["core.catalog.compacted"])
    leader.threads.hang(30.0)
    began_s = world.now

    run.put("during-hang", 300)

    assert "during-hang" in run.stored
    assert run.answered_at - began_s < 3.0
    assert world.counts["core.leader.disk_overdue"] == 1
    for machine in run.cluster.machines.values():
        machine.kill(power=True)
    assert world.counts["call_interrupted"]
    run.cluster.heal()
    run.check_everywhere()


@pytest.mark.parametrize("cluster_type", [_ThreadedCluster])
def test_corrupt_inline_body_is_repaired_from_a_follower_that_has_yet_to_apply_it(run):
    """Otherwise the leader would stop, and rebuild its whole catalog."""
    run.asked, *followers = run.roles()
    world = run.cluster.world
    world.run_for(5.0)
    for follower in followers:
        _delay_apply(follower, 0.5)
    run.put("key", 3_000)
    world.run_for(0.2)
    corrupt_inline_body(run.asked.store.file, body_of(2, 3_000))

    assert run.ask(partial(_read, "key")) == run.stored["key"]
    assert world.counts["service.elsewhere.answered"] == 1
    run.check_everywhere()


def test_only_member_stays_in_sync_while_it_applies():
    cluster = _ThreadedCluster(1, nodes=1)
    (machine,) = cluster.machines.values()
    with capturing_logs(cluster), closing(cluster):
        cluster.start()
        assert cluster.world.wait_for(cluster.is_whole, 30.0)
        _delay_apply(machine, 1.2)
        answers = cluster.call(
            lambda cases: cases.buckets.create(cases.sessions.internal(), ACCESS_KEY, BUCKET)
        )

        assert not cluster.world.wait_for(lambda: not status(machine)["members"][0]["in_sync"], 8.0)
        assert answers
