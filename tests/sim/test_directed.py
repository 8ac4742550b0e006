"""Fixed schedules for cases that random seeds rarely or never produce.

Examples are corruption of a chosen byte, delimited listings, multipart objects, and a copy that
races with a PUT.
"""

import asyncio
import os
from contextlib import aclosing, closing
from copy import replace
from functools import partial
from typing import Any, Final

import pytest

from sos.base.errors import EXIT_DAMAGE, NodeUnavailable, OutcomeUnknown
from sos.base.limits import MIB
from sos.blob.store.layout import blob_path
from sos.catalog.schema.model import AccessKeyId, Stored, StoredHeaders
from sos.catalog.schema.results import Digests
from sos.catalog.store.reading.views import View
from sos.cluster.reporting.status import formed_status
from sos.raft.api import Applied, ProposeOutcome
from sos.service.objects.copying import CopyService
from sos.service.objects.requests import CopyRequest, FoundObject, ObjectRef, PutRequest
from sos.service.services import Services
from sos.status.doctor.diagnosis import diagnose
from tests.support.crash.calls import PATHS, Run
from tests.support.crash.uploads import upload
from tests.support.node_sim import schedule
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.streams import End
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of, etag_of

_TARGET: Final = ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=BUCKET, key="key")
_TYPE: Final = "text/found-nowhere-else"


async def _put(data: bytes, cases: Services) -> Any:
    request = PutRequest(_TARGET, StoredHeaders(content_type=_TYPE))
    return await cases.objects.put(
        cases.sessions.internal(), request, Body(data, 0.0, declares_length=True)
    )


async def _find(cases: Services) -> FoundObject:
    found = await cases.reader.find(cases.sessions.internal(), _TARGET, with_body=True)
    assert isinstance(found, FoundObject)
    return found


def _store(run: Run, data: bytes) -> FoundObject:
    run.ask(partial(_put, data))
    run.until(run.cluster.is_whole)
    found: FoundObject = run.ask(_find)
    return found


def test_range_over_a_corrupt_second_block_returns_correct_bytes(run: Run) -> None:
    """P7: the range starts in an intact block and ends in the corrupt one."""
    data = body_of(1, MIB + 1000)
    found = _store(run, data)
    assert found.record.blob is not None
    run.machine.disk.flip_bit(blob_path(run.machine.blobs, found.record.blob), 8 * MIB)

    async def read(cases: Services) -> bytes:
        async with aclosing(
            cases.reader.read(cases.sessions.internal(), found, MIB - 10, MIB + 10)
        ) as chunks:
            return b"".join([bytes(chunk) async for chunk in chunks])

    assert run.ask(read) == data[MIB - 10 : MIB + 10]


def test_corrupt_row_that_still_parses_is_not_served(run: Run) -> None:
    """P7: the read fails, and the node stops."""
    _store(run, b"small")
    run.machine.may_be_damaged = True
    (path,) = run.machine.catalog.directory.glob("[0-9]*/data.mdb")
    intact = path.read_bytes()
    assert _TYPE.encode() in intact
    with path.open("r+b") as file:
        file.write(intact.replace(_TYPE.encode(), _TYPE.capitalize().encode()))

    assert isinstance(run.ask(_find), NodeUnavailable)
    run.until(lambda: run.cluster.world.counts[f"exit_{EXIT_DAMAGE}"] == 1)


def test_two_diverged_catalogs_are_reported_until_a_third_decides(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one digest against one, neither member may be stopped, but the operator must know."""
    cluster, (leader, diverged, away) = run.cluster, run.roles()
    cluster.retire(away)
    digests, node = View.digests, diverged.node_id

    def others(view: View) -> Digests:
        found = digests(view)
        is_diverged = diverged.node_id == node and asyncio._get_running_loop() in diverged.loops()
        return replace(found, chain=found.chain[::-1]) if is_diverged else found

    def is_reported(machine: Machine) -> bool:
        assert machine.member is not None
        status = formed_status(machine.member, is_ready=True, warnings=[], now_ms=0)
        return any("differ at log index" in found.what for found in diagnose(status))

    monkeypatch.setattr(View, "digests", others)
    monkeypatch.setattr(schedule, "BUG_EVENTS", frozenset())

    run.until(lambda: is_reported(leader) and is_reported(diverged))

    diverged.may_be_damaged = True
    cluster.machines[away.name] = away
    run.until(lambda: diverged.node_id != node and cluster.is_whole())
    run.until(lambda: not is_reported(leader))


def test_node_with_a_corrupt_but_parsable_entry_is_rebuilt(run: Run) -> None:
    """P10, P16: as a leader the node would replicate that entry to the others."""
    machine, disk = run.machine, run.machine.disk
    _store(run, b"small")
    run.put("later", 100)  # damage at the very end would look like a torn write
    run.until(run.cluster.is_whole)
    before = machine.node_id
    machine.kill()
    machine.may_be_damaged, run.cluster.watch.is_static = True, False
    segments = [path for path in disk.names if path.endswith(".seg")]
    (path,) = (path for path in segments if _TYPE.encode() in disk.content(path))
    disk.flip_bit(path, 8 * disk.content(path).index(_TYPE.encode()))

    run.until(run.cluster.is_whole)

    assert machine.node_id != before
    run.check()


@pytest.mark.parametrize("limit", [1, 3])
def test_common_prefixes_are_listed_once_across_leader_changes(run: Run, limit: int) -> None:
    """P6: each page is served under a new leader."""
    for key in ("a", "b/1", "b/2", "b0", "c/d/1", "c/e"):
        run.put(key, 100)
    names: list[str] = []
    for _ in range(5):
        page = run.ask(
            lambda cases: cases.buckets.list_keys(
                cases.sessions.internal(),
                _TARGET.access_key,
                BUCKET,
                prefix="",
                delimiter="/",
                after=max(names, default=""),
                limit=limit,
            )
        )
        names.extend(sorted([*(one.key for one in page.objects), *page.common_prefixes]))
        if not page.truncated:
            break
        leader = run.cluster.leader()
        assert leader is not None
        leader.kill(power=True)
        run.until(run.cluster.is_whole)

    assert names == ["a", "b/", "b0", "c/"]


def test_no_part_outlives_its_object(run: Run) -> None:
    """P14: both the parts that the object used and those that it left out are deleted."""
    assert isinstance(upload(run.ask, _TARGET), Stored)
    run.delete(_TARGET.key)

    run.cluster.world.run_for(10.0)

    assert run.cluster.world.counts["blob_dropped"] == 2 * len(run.cluster.machines)


def test_copy_overtaken_by_a_put_has_the_new_bytes(run: Run, monkeypatch) -> None:
    """P2: a copy reads a multipart source before the copy has its position in the log."""
    assert isinstance(upload(run.ask, _TARGET), Stored)
    # The length is the same, so it cannot reveal the change.
    new = body_of(1, run.ask(_find).record.size_bytes)
    request = CopyRequest(target=replace(_TARGET, key="copy"), source=_TARGET, headers=None)
    propose_share = CopyService._propose_share
    has_read, stored = [], []

    async def propose_after_the_put(*arguments):
        has_read.append(True)
        while not stored:  # noqa: ASYNC110 - the list is filled on another node's loop
            await asyncio.sleep(0.01)
        return await propose_share(*arguments)

    monkeypatch.setattr(CopyService, "_propose_share", propose_after_the_put)
    copied = run.cluster.call(
        lambda cases: cases.copies.copy(cases.sessions.internal(), request), run.machine.gateways[0]
    )
    run.until(lambda: bool(has_read))
    stored = run.cluster.call(partial(_put, new), run.cluster.serving()[0])
    run.until(lambda: bool(copied))

    assert copied[0].commit_index > stored[0].commit_index
    assert copied[0].etag == etag_of(new)


def test_power_loss_right_after_log_compaction(run: Run) -> None:
    """P1, P22: the catalog's last commit may be undone, and the log still covers the gap."""
    machine, world = run.machine, run.cluster.world
    run.cluster.streams.delay_s = (0.0001, 0.0002)
    for _ in range(2):
        # Write so quickly that one catalog commit covers more entries than the log retains.
        for number in range(8):
            run.cluster.call(partial(_put, body_of(number, 9_000)), run.cluster.serving()[0])
            world.run_for(0.003)
        world.run_for(4.0)

        machine.kill(power=True)
        machine.catalog.take_back()

        world.run_for(1.0)
        is_refused = world.counts[f"exit_{EXIT_DAMAGE}"]
        assert not is_refused, "the node's log and catalog do not match"
        run.until(run.cluster.is_whole)


def test_the_later_put_wins_after_the_clocks_went_back(run: Run) -> None:
    """P2, P8: the log orders writes, whatever the wall clocks say."""
    _store(run, b"first")
    for machine in run.cluster.machines.values():
        machine.clock.wall_offset_ms = -600_000

    assert _store(run, b"second").record.etag == etag_of(b"second")


def test_write_with_a_lost_reply_is_unknown_not_refused(run: Run) -> None:
    """P3: the forwarding follower receives nothing once the leader has appended the write."""
    cluster, leader = run.cluster, run.cluster.leader()
    assert leader is not None
    assert leader.member is not None
    run.until(cluster.is_whole)
    deaf = next(one for one in cluster.machines.values() if one is not leader)
    raft, before = leader.member.raft, leader.member.raft.log_end
    answers = cluster.call(partial(_put, b"small"), deaf.gateways[0])
    assert cluster.world.wait_for(lambda: raft.log_end != before, 5.0, step_s=0.0001)
    cluster.streams.cut |= {(name, deaf.name) for name in cluster.machines if name != deaf.name}

    run.until(lambda: bool(answers))

    cluster.heal()
    run.until(cluster.is_whole)
    assert run.ask(_find).record.etag == etag_of(b"small")
    assert isinstance(answers[0], OutcomeUnknown)


def test_power_loss_right_after_a_snapshot_install(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """P1, P22: the log before the snapshot is gone, and every unsynced file loses its bytes."""
    synced: set[int] = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    run = Run(PATHS["install"])
    machine, world = run.machine, run.cluster.world
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        PATHS["install"].prepare(run)
        run.cluster.keep_up(lambda: 0.2)
        generation = machine.catalog.directory / "2"
        assert world.wait_for(generation.exists, 30.0, step_s=0.0005)

        machine.kill(power=True)
        machine.catalog.close()
        for file in generation.iterdir():
            if file.stat().st_ino not in synced:
                os.truncate(file, 0)

        world.run_for(1.0)
        is_refused = world.counts[f"exit_{EXIT_DAMAGE}"]
        assert not is_refused, "the node lost its catalog"
        run.until(run.cluster.is_whole)
        run.check()


class _ClusterWithoutTls(Cluster):
    def __init__(self, *args, **options) -> None:
        super().__init__(*args, **options)
        for machine in self.machines.values():
            machine.config = replace(machine.config, node=replace(machine.config.node, tls="off"))


@pytest.mark.parametrize("cluster_type", [Cluster, _ClusterWithoutTls], ids=["TLS", "plain"])
def test_replayed_frames_close_their_connection(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """P10: anything on the network path can repeat frames without knowing the cluster key."""
    streams, core = run.cluster.streams, run.machine.core
    assert core is not None
    send, repeated = streams.send, set[End]()

    def send_twice(end: End, data: bytes, spent_s: float) -> None:
        if end.peer.owner in core.loop.transports and end.machine != end.peer.machine:
            repeated.add(end.peer)
            data += data
        send(end, data, spent_s)

    with monkeypatch.context() as network:
        network.setattr(streams, "send", send_twice)
        assert run.cluster.world.wait_for(lambda: bool(repeated), 5.0, step_s=0.0001)
    run.cluster.world.run_for(0.1)

    assert not any(end.is_open for end in repeated)
    run.until(run.cluster.is_whole)
    assert _store(run, b"later").record.etag == etag_of(b"later")


def test_resent_request_is_deduplicated_after_a_snapshot_install() -> None:
    """P4: the member that installed the snapshot never applied the original request."""
    run = Run(PATHS["install"])
    cluster = run.cluster
    with capturing_logs(cluster), closing(cluster):
        run.begin()
        run.machine.kill()
        index = run.ask(partial(_put, b"first")).commit_index
        leader = cluster.leader()
        assert leader is not None
        assert leader.journal is not None
        assert leader.member is not None
        ((command, _, _),) = leader.journal.read_entries(index, 1, MIB)
        run.ask(partial(_put, b"second"))
        PATHS["install"].prepare(run)
        run.machine.start()
        run.until(cluster.is_whole)
        assert cluster.world.counts["core.snapshot.installed install"]

        outcomes: list[ProposeOutcome] = []
        leader.loops()[0].call_soon(leader.member.raft.propose, command[1:], outcomes.append)
        cluster.world.run_for(0.2)

        found = cluster.call(_find, run.machine.gateways[0])
        assert cluster.world.wait_for(lambda: bool(found), 5.0)
        assert isinstance(outcomes[0], Applied)
        # The entry may begin with a record of the trusted time.
        assert cluster.world.counts["deduplicated"] == len(outcomes[0].result) > 0
        assert found[0].record.etag == etag_of(b"second")
        cluster.watch.check()


def test_minority_of_two_reports_no_leader() -> None:
    """The no-leader alert must fire although the follower still reaches the former leader."""
    cluster = Cluster(1, nodes=5)
    with capturing_logs(cluster), closing(cluster):
        cluster.start()
        assert cluster.world.wait_for(cluster.is_whole, 30.0)
        leader = cluster.leader()
        follower, *others = (one for one in cluster.machines.values() if one is not leader)
        for machine in others:
            machine.kill()

        cluster.world.run_for(10.0)

        assert follower.member is not None
        assert follower.member.leader is None
