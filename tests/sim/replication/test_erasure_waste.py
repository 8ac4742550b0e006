"""Background erasure work writes each fragment once, and leaves no unlisted file."""

import asyncio
from collections import Counter

import pytest

from sos.service.erasure import file_writer
from sos.shared.redundancy import Scheme
from sos.workers.erasure.recoder import Recoder
from tests.support.node_sim import erasure_scenario
from tests.support.node_sim.erasure_scenario import BLOBS, started

without_orphan_sweep = erasure_scenario.without_orphan_sweep


@pytest.mark.parametrize(
    ("step", "delay_s", "is_listed"),
    [
        ("after sync", 1.5, False),
        ("after sync", 600, False),
        ("before proposal", 1.5, False),
        ("after proposal", 600, True),
    ],
)
def test_cancelled_encoder_leaves_exactly_the_listed_files(monkeypatch, step, delay_s, is_listed):
    owner = file_writer if step == "after sync" else Recoder
    commit, stalled = owner._commit, []

    async def stall_if(is_due):
        if is_due:
            stalled.append(step)
            await asyncio.sleep(delay_s)

    async def slow_commit(*arguments):
        await stall_if(step.startswith("before"))
        result = await commit(*arguments)
        await stall_if(step.startswith("after"))
        return result

    with started(3) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(owner, "_commit", slow_commit)
            cluster.set_scheme(Scheme(2, 1))
            cluster.wait(lambda: bool(stalled))
            cluster.world.run_for(0.1)
        assert (Scheme(2, 1) in cluster.schemes()) == is_listed
        if is_listed:  # A new leader cancels the work, and the fragments are still needed.
            cluster.leader().member.raft.transfer_leadership()
        else:
            cluster.set_scheme(None)
        cluster.world.run_for(6.0)
        assert cluster.world.wait_for(cluster.is_settled, 10.0)


@pytest.mark.parametrize("nodes", [3, 4])
def test_fragments_of_a_replaced_disk_are_rebuilt_once(monkeypatch, nodes):
    commit, rebuilt = Recoder._commit, Counter()

    async def slow_commit(recoder, command):
        rebuilt[command.blob] += 1
        await asyncio.sleep(3.0)
        await commit(recoder, command)

    with started(nodes) as cluster:
        cluster.convert(Scheme(2, 1))
        monkeypatch.setattr(Recoder, "_commit", slow_commit)
        # A real rebuild takes longer than rebalancing waits for it.
        monkeypatch.setattr("sos.workers.repair.rebalance._YIELD_ROUNDS", 0)
        before = cluster.layout()
        (wiped := cluster.follower()).wipe()
        wiped.start()
        cluster.wait(lambda: rebuilt and before != cluster.layout() == cluster.targets())
        cluster.world.run_for(4.0)
        assert set(rebuilt.values()) == {1}
        assert [len(held) for held in cluster.layout()] == [3] * BLOBS
