"""When automatic and requested compactions start, and how long they pause apply."""

import asyncio
from contextlib import ExitStack, closing

import pytest

from sos.base.limits import GIB, KIB, MIB
from sos.catalog.store.catalog_store import CatalogStore, Space
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.peers import messages
from sos.cluster.schedulers.compaction import Compaction
from sos.cluster.schedulers.compaction_turns import PAUSE_S_MAX, CompactionTurns, IdleSpace
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig as Settings
from tests.support.clock import ManualClock
from tests.support.samples.catalog import Log, create_bucket, delete, formation, inline_body, put


class Member:
    """A catalog with 2 MiB of free pages. Messages wait in ``network`` until they are delivered."""

    def __init__(self, stack, directory, name, names, clock, network):
        self.log = Log()
        self.store = stack.enter_context(
            closing(CatalogStore.create(directory / name, formation()))
        )
        self.store.apply([self.log.entry(create_bucket())])
        bodies = [put(f"k{n}", inline_body(n + 1, bytes(15 * KIB))) for n in range(140)]
        self.store.apply([self.log.entry(command) for command in bodies])
        self.store.apply([self.log.entry(delete(f"k{n}")) for n in range(140)])
        disk = DiskSpaceMonitor(str(directory), sizes=sizes_for(8 * MIB, Settings()), clock=clock)
        self.compaction = Compaction(
            store=self.store, disk=disk, clock=clock, on_swapped=lambda: None
        )
        self.turns = CompactionTurns(
            node=name,
            compaction=self.compaction,
            store=self.store,
            disk=disk,
            clock=clock,
            settle_s=60,
            peers=lambda: [peer for peer in names if peer != name],
            send=lambda peer, payload: network.append((name, peer, payload)),
        )


class Bed:
    def __init__(self, stack, directory, names):
        self.clock, self.network = ManualClock(), []
        self.members = {
            name: Member(stack, directory, name, names, self.clock, self.network) for name in names
        }

    def tick(self):
        """Run one second. A compaction that starts stays running until the caller awaits it."""
        self.clock.advance(1)
        for member in self.members.values():
            member.turns.update(lambda: False, has_leader=True)
        while self.network:
            sender, receiver, payload = self.network.pop(0)
            self.members[receiver].turns.take_state(sender, messages.decode(payload).state)
        return [name for name, member in self.members.items() if member.compaction.is_running]


@pytest.fixture
def make_bed(tmp_path):
    with ExitStack() as stack:
        yield lambda *names: Bed(stack, tmp_path, names)


def test_members_that_are_asked_at_once_compact_one_after_the_other(make_bed):
    bed = make_bed("n1", "n2", "n3")

    async def run():
        order = []
        for member in bed.members.values():
            member.turns.take_request("01")
        for _ in range(10):
            for _ in range(5):
                running = bed.tick()
                assert len(running) <= 1
            for name in running:
                order.append(name)
                await bed.members[name].compaction.wait()
        return order

    assert asyncio.run(run()) == ["n1", "n2", "n3"]
    for member in bed.members.values():
        member.turns.update(lambda: False, has_leader=True)
    assert not bed.network, "an idle cluster sends nothing"


def test_entry_after_the_pause_discards_the_copy(make_bed):
    bed = make_bed("n1")
    member = bed.members["n1"]

    async def run():
        member.compaction.start(pause_s_max=PAUSE_S_MAX)
        await asyncio.sleep(0)  # The copy begins.
        assert member.compaction.pauses_apply
        bed.clock.advance(PAUSE_S_MAX)
        assert not member.compaction.pauses_apply
        member.store.apply([member.log.entry(put("late", inline_body(999, b"x")))], hold=True)
        await member.compaction.wait()

    asyncio.run(run())

    assert (member.store.generation, member.store.applied()[0]) == (1, 283)
    assert "changed during the copy" in member.compaction.outcome.error
    assert not member.compaction.may_retry
    assert not member.store.compacted_file.exists()


def test_request_is_refused_if_the_copy_does_not_fit(make_bed, monkeypatch):
    bed = make_bed("n1")
    monkeypatch.setattr("sos.cluster.health.disk_space.free_bytes", lambda _: 100 * KIB)
    turns = bed.members["n1"].turns
    turns.take_request("01")

    assert not bed.tick()

    assert turns.state_of("n1").phase == "idle"
    assert "free 1 MiB on its disk" in turns.state_of("n1").outcome.error


@pytest.mark.parametrize(
    ("live_mib", "free_mib", "change_mib_s", "is_due"),
    [
        (5, 100, 0, True),
        (5, 100, 0.001, True),
        (5, 100, 0.1, False),
        (50, 100, -0.1, False),
        (1, 10, 0, False),
        (500, 100, 0, False),
    ],
)
def test_only_a_mostly_free_catalog_of_steady_size_is_due(live_mib, free_mib, change_mib_s, is_due):
    clock = ManualClock()
    idle, seen = IdleSpace(clock, settle_s=60), []
    for second in range(120):
        change = int(second * change_mib_s * MIB)
        seen.append(idle.observe(Space(live_mib * MIB + change, free_mib * MIB - change)))
        clock.advance(1)

    assert not any(seen[:60])
    assert any(seen) is is_due


@pytest.mark.parametrize(("free_mib", "is_due"), [(64, False), (200, True)])
def test_free_pages_that_checkpoints_need_cause_no_compaction(free_mib, is_due):
    idle = IdleSpace(ManualClock(), settle_s=0)

    assert idle.observe(Space(0, free_mib * MIB), has_checkpoints=True) is is_due


def test_journal_retention_follows_the_setting_within_an_eighth_of_the_disk():
    assert sizes_for(100 * GIB, Settings(), 64 * MIB).journal_kept_min == 64 * MIB
    assert sizes_for(100 * GIB, Settings(), 4 * GIB).journal_kept_min == 4 * GIB
    assert sizes_for(8 * GIB, Settings(), 4 * GIB).journal_kept_min == GIB
