"""A rebuild works in batches, lists only durable fragments, and puts endangered blobs first."""

import asyncio
from copy import replace
from itertools import count

import pytest

from sos.base.errors import DiskFull, OutcomeUnknown, Unavailable
from sos.blob.erasure.codec import Coder
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.commands import ReportHolders
from sos.catalog.schema.replicas.placement import RecordRebalance
from sos.cluster.schedulers.balance import BalanceScheduler
from sos.shared.redundancy import Scheme
from sos.workers.erasure.recoder import Recoder
from sos.workers.repair.messages import Task
from sos.workers.repair.orders import Orders
from tests.support.node_sim import erasure_scenario
from tests.support.node_sim.erasure_scenario import BLOBS, started

without_orphan_sweep = erasure_scenario.without_orphan_sweep


def followers(cluster):
    return [machine for machine in cluster.machines.values() if machine is not cluster.leader()]


def fragments_on(machines, records):
    nodes = {machine.node_id for machine in machines}
    return [file for record in records for file in record.fragments if file.holder in nodes]


def fragment_counts(cluster):
    return [len(nodes) for nodes in cluster.layout()]


def rebuild(cluster, machines):
    """Lose the machines' fragments, and wait until the disks have exactly their replacements."""
    lost = fragments_on(machines, cluster.parents())
    cluster.lose(lost)
    cluster.wait(
        lambda: (
            len({*fragments_on(machines, cluster.parents())} - {*lost}) == len(lost)
            and cluster.is_settled()
        )
    )


@pytest.mark.parametrize("lost", [1, 2])
def test_fragments_are_durable_before_they_share_a_log_entry(monkeypatch, lost):
    commit = Recoder._commit
    indexes = set()
    are_durable = []

    async def noting(recoder, command):
        machines = {machine.node_id: machine for machine in cluster.machines.values()}
        for swap in command.swaps:
            are_durable.append(bool(machines[swap.new.holder].durable_files(swap.new.blob)))
        await commit(recoder, command)
        indexes.add(cluster.leader().member.raft.commit_index)

    with started(2 + lost) as cluster:
        cluster.convert(Scheme(2, lost))
        monkeypatch.setattr(Recoder, "_commit", noting)
        rebuild(cluster, followers(cluster)[:lost])
        assert are_durable == [True] * BLOBS * lost
        assert len(indexes) <= lost


@pytest.mark.parametrize("fault", ["wrong byte", "full disk", "refused", "unknown outcome"])
def test_fault_in_a_batch_leaves_exactly_the_listed_files(monkeypatch, fault):
    compute = Coder.compute
    store = BlobFiles.store_small
    commit = Recoder._commit
    calls = count()

    def is_due(kind):
        return fault == kind and next(calls) == 0

    def faulty_compute(*arguments):
        blocks = compute(*arguments)
        blocks[0][0] ^= is_due("wrong byte")
        return blocks

    async def faulty_store(files, blobs):
        if is_due("full disk"):
            await store(files, blobs[:2])
            raise DiskFull("no space")
        await store(files, blobs)

    async def faulty_commit(recoder, command):
        if is_due("refused"):
            raise Unavailable("refused")
        await commit(recoder, command)
        if is_due("unknown outcome"):
            raise OutcomeUnknown("no answer")

    with started(3) as cluster:
        cluster.convert(Scheme(2, 1))
        monkeypatch.setattr(Coder, "compute", faulty_compute)
        monkeypatch.setattr(BlobFiles, "store_small", faulty_store)
        monkeypatch.setattr(Recoder, "_commit", faulty_commit)
        first, second = followers(cluster)
        rebuild(cluster, [first])
        assert next(calls)
        rebuild(cluster, [second])  # This needs the right bytes in every new fragment.


def test_blob_that_loses_its_last_spare_fragment_overtakes_a_long_rebuild(monkeypatch):
    run = Recoder.run
    started_batches = []

    async def slow_unless_urgent(recoder, batch):
        started_batches.append(batch)
        while len(batch[0].record.nodes) == 3:
            batch[0].progress(1)
            await asyncio.sleep(1)
        return await run(recoder, batch)

    with started(4) as cluster:
        cluster.convert(Scheme(2, 2))
        monkeypatch.setattr(Recoder, "run", slow_unless_urgent)
        monkeypatch.setattr("sos.workers.repair.resync._URGENT_CHECK_S", 1.0)
        first, second, _ = followers(cluster)
        cluster.lose(fragments_on([first], cluster.parents()))
        cluster.wait(lambda: bool(started_batches))
        # As after a scrub. A restart of the member would restart the jobs too.
        lost = tuple(file.blob for file in fragments_on([second], cluster.parents()[1:]))
        for blob in lost:
            cluster.watch.note_damage(second, blob)
        cluster.propose(ReportHolders(node=second.node_id, sequence=1 << 62, gained=(), lost=lost))
        cluster.wait(lambda: fragment_counts(cluster) == [3] + [4] * (BLOBS - 1))


def test_rebalancing_waits_until_a_moving_rebuild_has_ended(monkeypatch):
    commit = Recoder._commit
    send = Orders.send
    delays_s = count(1)
    rebuilt = []
    rebuilt_at_moves = []

    async def slow_commit(recoder, command):
        await asyncio.sleep(1.5 * next(delays_s))
        await commit(recoder, command)
        rebuilt.append(command.blob)

    async def noting(orders, node, order, report):
        if order.task is Task.REBALANCE:
            rebuilt_at_moves.append(len(rebuilt))
        return await send(orders, node, order, report)

    with started(3) as cluster:
        cluster.convert(Scheme(2, 1))
        monkeypatch.setattr(Recoder, "_commit", slow_commit)
        monkeypatch.setattr(Orders, "send", noting)
        monkeypatch.setattr("sos.workers.repair.rebalance._YIELD_ROUNDS", 3)
        cluster.lose(fragments_on([cluster.follower()], cluster.parents()))
        cluster.wait(lambda: bool(rebuilt))
        cluster.propose(RecordRebalance(state=replace(cluster.rebalance_pass(), after=b"")))
        cluster.wait(lambda: bool(rebuilt_at_moves))
        assert rebuilt_at_moves[0] == BLOBS


def test_substitutes_stop_once_the_member_rebuilds_its_own_share(monkeypatch):
    run = Recoder.run
    substitutes = []

    async def slow_run(recoder, batch):
        if (node := batch[0].change.targets[0]) != late.node_id:
            substitutes.append(node)
            try:
                await asyncio.Event().wait()
            finally:
                substitutes.remove(node)
        if not substitutes:
            raise Unavailable("still catching up")
        return await run(recoder, batch)

    with started(4) as cluster:
        cluster.convert(Scheme(2, 1))
        late = cluster.follower()
        monkeypatch.setattr(Recoder, "run", slow_run)
        rebuild(cluster, [late])
        cluster.world.run_for(2.0)
        assert not substitutes


@pytest.mark.long
def test_added_member_takes_fragments_from_full_ones(monkeypatch):
    update = BalanceScheduler.update

    def with_full_members(scheduler, members, *arguments):
        members = [replace(member, is_disk_low=member.node in full) for member in members]
        return update(scheduler, members, *arguments)

    with started(3) as cluster:
        cluster.convert(Scheme(2, 1))
        full = {machine.node_id for machine in cluster.machines.values()}
        monkeypatch.setattr(BalanceScheduler, "update", with_full_members)
        new = cluster.add("n4", "10.0.0.4")
        new.start()
        cluster.change({"action": "add", "name": "n4", "address": str(new.config.node.address)})
        cluster.wait(lambda: cluster.layout() == cluster.targets() and cluster.is_settled())
        assert sum(len(nodes & full) for nodes in cluster.layout()) < 3 * BLOBS
