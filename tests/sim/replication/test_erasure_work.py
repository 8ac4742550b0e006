"""Encoding, conversion, and the repair and moves of fragments, on simulated nodes."""

import asyncio

import pytest

from sos.base.errors import Unavailable
from sos.blob.block_fetch import BlockFetcher
from sos.blob.erasure.codec import Coder
from sos.catalog.schema.replicas.erasure import SetErasureAge
from sos.catalog.schema.replicas.placement import SetAwayTime
from sos.shared.redundancy import Scheme
from sos.workers.erasure.recoder import Recoder
from tests.support.node_sim.erasure_scenario import BLOBS, started
from tests.support.node_sim.status import status


@pytest.mark.parametrize("replicas", [None, pytest.param(2, marks=pytest.mark.long)])
def test_each_conversion_leaves_only_the_new_files(replicas):
    with started(4, replicas=replicas) as cluster:
        for scheme in (Scheme(2, 1), Scheme(3, 1), None):
            cluster.convert(scheme)
            wanted = scheme.total if scheme else replicas or 4
            assert [len(record.nodes) for record in cluster.parents()] == [wanted] * BLOBS
        assert cluster.entries_within(3.0) < 5


def test_blobs_wait_for_their_age_which_a_new_leader_does_not_restart():
    with started(3, age_s=12) as cluster:
        cluster.set_scheme(Scheme(2, 1))
        cluster.world.run_for(8.0)
        assert (cluster.schemes(), cluster.progress()) == ({None}, None)
        old = cluster.leader()
        old.member.raft.transfer_leadership()
        cluster.wait(lambda: cluster.leader() not in (None, old))
        cluster.put(BLOBS)
        cluster.world.run_for(7.0)
        assert [one.scheme for one in cluster.parents()] == [Scheme(2, 1)] * BLOBS + [None]


def test_member_is_in_sync_only_once_its_fragments_are_back():
    with started(3) as cluster:
        cluster.convert(Scheme(2, 1))
        victim = cluster.follower()

        def held():
            return sum(victim.node_id in nodes for nodes in cluster.layout())

        def behind():
            return [row for row in status(cluster.leader())["members"] if not row["in_sync"]]

        fragments = [one for record in cluster.parents() for one in record.fragments]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("sos.service.replicas.plan.Planner.fragment_repair", lambda *_: None)
            cluster.lose(one for one in fragments if one.holder == victim.node_id)
            cluster.wait(lambda: not held())
            cluster.world.run_for(3.0)
            (row,) = behind()
            assert (row["name"], row["awaits_fragments"]) == (victim.name, True)
            assert row["rebuild_bytes"] > 0
        cluster.wait(lambda: not behind())
        assert held() == BLOBS


def test_short_space_overrides_the_age(monkeypatch):
    with started(3, age_s=3600) as cluster:
        for name in ("FREE_SHARE_MIN", "_FREE_SHARE_AMPLE"):
            monkeypatch.setattr(f"sos.cluster.schedulers.balance.{name}", 1.0)
        cluster.convert(Scheme(2, 1))


@pytest.mark.long
def test_blobs_stay_replicated_while_too_few_members_are_up():
    with started(3) as cluster:
        cluster.convert(Scheme(2, 1))
        (away := cluster.follower()).kill()
        cluster.put(BLOBS)
        cluster.wait(lambda: "fewer than 3 members are reachable" in cluster.last_error())
        assert (cluster.progress().phase, cluster.progress().blobs_total) == ("encode", 1)
        assert cluster.parents()[-1].scheme is None
        away.start()
        cluster.wait(lambda: cluster.schemes() == {Scheme(2, 1)} and cluster.is_settled())


def test_waiting_rebalancing_does_not_hide_why_nothing_is_encoded():
    with started(3) as cluster:
        cluster.set_scheme(Scheme(2, 1))
        cluster.follower().kill()
        cluster.put(BLOBS)
        cluster.world.run_for(10.0)
        assert "fewer than 3 members are reachable" in cluster.last_error()
        assert cluster.progress().phase == "encode"
        assert cluster.progress().stalled_s > 3


def test_replicas_of_an_overtaken_decoding_are_unlinked(monkeypatch):
    written = []

    async def refuse_late(recoder, command):
        written.append(command.blob)
        await asyncio.sleep(2.0)
        raise Unavailable("refused")

    with started(3) as cluster:
        cluster.convert(Scheme(2, 1))
        monkeypatch.setattr(Recoder, "_commit", refuse_late)
        cluster.set_scheme(None)
        cluster.wait(lambda: bool(written))
        cluster.convert(Scheme(2, 1))


def test_parity_that_does_not_decode_is_never_listed(monkeypatch):
    compute = Coder.compute

    def with_wrong_byte(coder, pieces, count):
        blocks = compute(coder, pieces, count)
        blocks[0][0] ^= 1
        return blocks

    with started(3) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(Coder, "compute", with_wrong_byte)
            cluster.set_scheme(Scheme(2, 1))
            cluster.wait(lambda: "could not be copied or verified" in cluster.last_error())
            assert cluster.schemes() == {None}
        cluster.wait(lambda: cluster.schemes() == {Scheme(2, 1)} and cluster.is_settled())


def test_rebuild_reads_k_fragments_of_the_affected_blobs_only(monkeypatch):
    read, fetch = [], BlockFetcher.fetch

    def noting(fetcher, wanted, *args, **options):
        read.append(wanted.blob_id)
        return fetch(fetcher, wanted, *args, **options)

    with started(4) as cluster:
        cluster.convert(Scheme(2, 2))
        before, *others = cluster.parents()
        monkeypatch.setattr(BlockFetcher, "fetch", noting)
        cluster.lose(before.fragments[1:3])
        cluster.wait(lambda: len(cluster.parents()[0].nodes) == 2)
        cluster.wait(lambda: len(cluster.parents()[0].nodes) == 4 and cluster.is_settled())
        assert sorted(read) == sorted(before.fragments[number].blob for number in (0, 3))
        assert cluster.parents()[1:] == others


def test_fragments_leave_a_member_that_is_out_and_return_with_it():
    with started(4) as cluster:
        cluster.convert(Scheme(2, 1))
        away, before = cluster.follower(), cluster.layout()
        node = away.node_id
        assert any(node in nodes for nodes in before)
        cluster.propose(SetAwayTime(away_s=1))
        away.kill()
        cluster.wait(lambda: all(len(nodes - {node}) == 3 for nodes in cluster.layout()))
        away.start()
        cluster.wait(lambda: cluster.layout() == before and cluster.is_settled())


@pytest.mark.long
def test_fragments_on_substitutes_move_to_the_member_that_returns():
    with started(4, age_s=3600) as cluster:
        cluster.set_scheme(Scheme(2, 1))
        cluster.wait(lambda: cluster.rebalance_pass().after is None)
        (away := cluster.follower()).kill()
        cluster.propose(SetErasureAge(after_s=0))
        cluster.wait(lambda: cluster.schemes() == {Scheme(2, 1)})
        targets = cluster.targets()
        assert cluster.layout() != targets
        away.start()
        cluster.wait(lambda: cluster.layout() == targets and cluster.is_settled())


@pytest.mark.long
def test_join_and_removal_move_fragments_without_decoding(monkeypatch):
    with started(3) as cluster:
        cluster.convert(Scheme(2, 1))
        monkeypatch.delattr(Coder, "compute")
        old, before, new = cluster.follower(), cluster.layout(), cluster.add("n4", "10.0.0.4")
        new.start()
        request = {"action": "add", "name": "n4", "address": str(new.config.node.address)}
        assert cluster.change(request)["state"] == "done"
        assert cluster.layout() == cluster.targets() != before
        node = old.node_id
        assert cluster.change({"action": "remove", "name": old.name})["state"] == "done"
        assert all(len(nodes - {node}) == 3 for nodes in cluster.layout())


@pytest.mark.long
def test_blob_that_loses_its_fragments_at_once_returns_from_its_dropped_replicas(monkeypatch):
    monkeypatch.setattr("sos.cluster.schedulers.resync._LOST_RETRY_S", 2.0)
    with started(3) as cluster:
        cluster.set_scheme(Scheme(2, 1))
        cluster.wait(lambda: cluster.schemes() == {Scheme(2, 1)})
        cluster.lose(cluster.parents()[0].fragments[:2])
        cluster.wait(lambda: len(cluster.parents()[0].nodes) == 1)
        cluster.wait(lambda: len(cluster.parents()[0].nodes) == 3 and cluster.is_settled())
