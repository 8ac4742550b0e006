"""A rejected or failed write leaves no replica behind, even on a member that stalls."""

from types import SimpleNamespace

import pytest

from sos.base.errors import NoMajority
from sos.base.timing.clock import SystemIds
from sos.blob.rpc.put_channel import PutReceiver
from sos.catalog.schema.replicas.placement import FULL_REPLICATION, PlacementPolicy
from sos.service.objects.bodies import BodyStore
from tests.support.cluster.blob_nodes import blob, run, stalled, until, write


@pytest.fixture
def _no_heartbeats(monkeypatch):
    """Make a member with a stalled disk fall silent, like one that gets no CPU time."""
    monkeypatch.setattr(PutReceiver, "_tick", lambda _: None)


async def reject(made, written, policy=FULL_REPLICATION):
    """Drop a blob as the first node does after a rejection. Only its holders are targets."""
    members = SimpleNamespace(
        all=lambda: [node.address for node in made],
        of=lambda ids: [node.address for node in made if node.id in ids],
        placement=lambda _: SimpleNamespace(targets=lambda _: written.holders),
    )
    link, first = SimpleNamespace(state=SimpleNamespace(policy=policy)), made[0]
    store = BodyStore(
        link, members=members, writer=first.writer, reader=first.reader, ids=SystemIds()
    )
    await store.drop(written)


async def assert_nothing_remains(made):
    await until(lambda: not any(node.files.home.groups.is_busy for node in made))
    try:
        await until(lambda: not any(node.file(blob(1)).exists() for node in made))
    except TimeoutError:
        pytest.fail(f"P14: replicas remain: {[node.stored() for node in made]}")


async def reject_while_last_is_cut_off(made, written):
    made[-1].refused[made[0].id] = "not now"
    made[0].peers.suspect(made[-1].address, down=True)  # Closes the pooled connections.
    await reject(made, written)
    assert made[-1].file(written.blob_id).exists()
    made[-1].refused.clear()


def test_holder_that_missed_the_deletion_is_asked_again(tmp_path):
    async def test(made):
        await reject_while_last_is_cut_off(made, await write(made[0], 1, made))
        await assert_nothing_remains(made)

    run(tmp_path, 3, test)


def test_deletion_is_not_repeated_for_a_blob_that_became_referenced(tmp_path):
    """A failed copy to a substitute has the id of a blob that is committed afterwards."""

    async def test(made):
        kept, garbage = await write(made[0], 1, made), await write(made[0], 2, made)
        await reject_while_last_is_cut_off(made, kept)
        made[0].named.add(kept.blob_id)
        await reject_while_last_is_cut_off(made, garbage)
        await until(lambda: not made[2].file(garbage.blob_id).exists())
        assert made[2].stored() == [blob(1).hex()]

    run(tmp_path, 3, test)


@pytest.mark.usefixtures("_no_heartbeats")
@pytest.mark.parametrize("rejection", ["before the timeout", "after the timeout"])
def test_replica_that_a_silent_member_stores_after_its_deletion_is_deleted(tmp_path, rejection):
    async def test(made):
        with stalled(made[2]) as blocked:
            written = await write(made[0], 1, made, quorum=2)
            await until(lambda: blocked)
            if rejection == "before the timeout":
                await reject(made, written)
            await until(lambda: not made[0].writer._late)  # The writer has given up.
            if rejection == "after the timeout":
                await reject(made, written)
        await assert_nothing_remains(made)

    run(tmp_path, 3, test)


@pytest.mark.usefixtures("_no_heartbeats")
def test_write_that_fails_on_a_silent_member_leaves_no_replica_there(tmp_path):
    async def test(made):
        with stalled(made[1]) as blocked, pytest.raises(NoMajority, match="no answer in time"):
            await write(made[0], 1, made)
        assert blocked
        await assert_nothing_remains(made)

    run(tmp_path, 2, test)


def test_late_substitute_deletes_its_replica(tmp_path):
    async def test(made):
        with stalled(made[2]) as blocked:
            written = await write(made[0], 1, made, quorum=2)
            await until(lambda: blocked)
            await reject(made, written, PlacementPolicy(replicas=3))
        await assert_nothing_remains(made)

    run(tmp_path, 3, test)
