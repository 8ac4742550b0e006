"""Copies of a resync at the pace that clients leave: their p99 within twice of what it was."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress

import pytest

from sos.base.clock import ManualClock
from sos.base.limits import RESYNC_BYTES_S_MAX, RESYNC_BYTES_S_MIN
from sos.host.shared_memory import Siblings
from sos.workers.throttle import Courtesy
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.streams import Streams
from tests.support.raft_sim.world import SimClock, World

_READ_S, _WRITE_S = 0.001, 0.004


class Node:
    """A gateway with clients: 100 reads and 100 writes a second, and now and then a piece of a copy."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.courtesy = self.copying = Courtesy(self.clock)

    def copy(self) -> None:
        """A piece without bytes: nothing to wait for, so no loop is needed."""
        with suppress(StopIteration):
            self.copying.take(0).send(None)

    def serve(self, seconds: float, *, slower: float = 1.0, copies: bool = True) -> float:
        """Clients that wait ``slower`` times as long as in peace; the pace of copies at the end."""
        for _ in range(round(seconds * 100)):
            self.clock.advance(0.01)
            self.courtesy.waited("read", _READ_S * slower)
            self.courtesy.waited("write", _WRITE_S * slower)
            if copies:
                self.copy()
        return self.copying.allowed_bytes_s()


def test_without_clients_copies_go_at_full_speed() -> None:
    """Nobody is disturbed: also right after the last client left."""
    node = Node()
    assert node.courtesy.allowed_bytes_s() == RESYNC_BYTES_S_MAX
    node.serve(10, copies=False)
    node.serve(2, slower=3)
    node.clock.advance(1)
    assert node.courtesy.allowed_bytes_s() == RESYNC_BYTES_S_MAX


def test_copies_begin_slowly_and_reach_full_speed_if_nobody_waits_longer() -> None:
    """The first second of a resync must not be what clients notice."""
    node = Node()
    assert node.serve(10, copies=False) == RESYNC_BYTES_S_MAX / 4
    assert node.serve(0.1) <= RESYNC_BYTES_S_MAX / 3
    assert node.serve(5) == pytest.approx(RESYNC_BYTES_S_MAX)


def test_copies_back_off_while_clients_wait_longer_than_in_peace() -> None:
    """Clients come first, whatever kind of request they send; when it is over, copies are fast again."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(5)
    assert node.serve(1, slower=1.5) == RESYNC_BYTES_S_MAX
    assert node.serve(0.3, slower=2.1) == RESYNC_BYTES_S_MIN
    # the load of copies is never taken for peace
    assert node.serve(20, slower=2.1) == RESYNC_BYTES_S_MIN
    assert node.serve(5) == pytest.approx(RESYNC_BYTES_S_MAX)


def test_reads_and_writes_have_a_peace_of_their_own() -> None:
    """Writes take longer than reads: clients that begin to write are no sign of harm."""
    node = Node()
    node.serve(10, copies=False)
    for _ in range(500):
        node.clock.advance(0.01)
        node.courtesy.waited("write", _WRITE_S)
        node.copy()
    assert node.courtesy.allowed_bytes_s() == pytest.approx(RESYNC_BYTES_S_MAX)


def test_a_node_never_seen_in_peace_copies_at_half_speed_until_the_next_rest() -> None:
    """It just started, with clients at once: neither are they ignored, nor is its return held up."""
    node = Node()
    node.copy()
    assert node.serve(5) == pytest.approx(RESYNC_BYTES_S_MAX / 2)
    node.serve(1, copies=False)
    assert node.serve(5) == pytest.approx(RESYNC_BYTES_S_MAX)


def test_a_few_late_clients_are_enough_however_well_the_others_fare() -> None:
    """The promise is about the tail: here the mean does not move."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(5)
    for _ in range(50):
        node.serve(0.01, slower=3)
        pace = node.serve(0.04, slower=0.5)
    assert pace == pytest.approx(RESYNC_BYTES_S_MIN, rel=0.1)


def test_one_stall_is_no_reason_to_crawl() -> None:
    """Any disk has one now and then, with copies or without."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(5)
    node.serve(0.01, slower=100)
    assert node.serve(0.2) >= RESYNC_BYTES_S_MAX / 2


def test_the_pace_outlasts_a_short_rest() -> None:
    """Another holder had its turn: clients neither pay again for finding the pace, nor does the next resync inherit it."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(1, slower=3)
    assert node.serve(1, slower=3, copies=False) == RESYNC_BYTES_S_MIN
    assert node.serve(10, copies=False) == RESYNC_BYTES_S_MAX / 4


def test_an_election_before_the_copies_is_no_measure_of_peace() -> None:
    """A node's death brings both about."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(0.1, slower=500, copies=False)
    assert node.serve(2, slower=5) == RESYNC_BYTES_S_MIN


def test_clients_that_come_back_find_the_pace_that_they_left() -> None:
    """Not the full one of the moment without them."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(2, slower=3)
    for _ in range(4):
        node.clock.advance(0.2)
        node.copy()
    assert node.serve(0.01, slower=3) == RESYNC_BYTES_S_MIN


def test_a_client_that_still_waits_has_not_left() -> None:
    """The copies may be what it waits for."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(2, slower=3)
    with closing(node.courtesy.watch("write", asyncio.sleep(0))) as request:
        request.send(None)
        node.clock.advance(1)
        assert node.courtesy.allowed_bytes_s() == RESYNC_BYTES_S_MIN
    assert node.courtesy.allowed_bytes_s() == RESYNC_BYTES_S_MAX


def test_few_clients_that_are_served_well_hold_nothing_up() -> None:
    """Three rounds of requests a second, for a quarter of a minute."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(2, slower=3)
    for _ in range(45):
        node.clock.advance(0.32)
        pace = node.serve(0.01)
    assert pace == RESYNC_BYTES_S_MAX


def _serve_with_stalls(node: Node, seconds: int, *, every: int) -> float:
    """One of ``every`` requests waits three times as long, whatever the pace; that pace at the end."""
    for n in range(100 * seconds):
        pace = node.serve(0.01, slower=3 if n % every == 0 else 1)
    return pace


def test_a_restless_machine_does_not_keep_copies_at_the_least_pace() -> None:
    """Stalls that are borne at the full pace are borne on the way back to it."""
    node = Node()
    node.serve(10, copies=False)
    assert node.serve(1, slower=3) == RESYNC_BYTES_S_MIN
    assert _serve_with_stalls(node, 10, every=25) >= RESYNC_BYTES_S_MAX / 2


def test_a_bad_second_of_the_machine_does_not_stop_copies() -> None:
    """A shared machine has them without any copy."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(5)
    assert _serve_with_stalls(node, 1, every=7) >= RESYNC_BYTES_S_MAX / 4


def test_an_election_in_a_rest_is_no_measure_of_peace() -> None:
    """Copies stop with their leader, and those who waited for the next one are all that this rest sees."""
    node = Node()
    node.serve(10, copies=False)
    node.serve(60, slower=5)
    node.serve(0.6, copies=False)
    node.serve(0.08, slower=500, copies=False)
    assert node.serve(5, slower=5) == RESYNC_BYTES_S_MIN


def pieces_beside_a_client(
    *, waits_s: float, rests_s: float, pair: tuple[Siblings, Siblings] | None = None
) -> list[bool]:
    """A second of a copy whose pieces take a millisecond: for each, whether the client waited when it began."""
    world = World(1)
    clock = SimClock(world)
    loop = SimLoop(world, clock, Streams(world), "n1")  # type: ignore[abstract]
    gateways = [Courtesy(clock, siblings=one) for one in pair or (None,)]
    is_waiting, met = False, []

    async def client() -> None:
        nonlocal is_waiting
        while True:
            is_waiting = True
            await gateways[0].watch("write", asyncio.sleep(waits_s))
            is_waiting = False
            await asyncio.sleep(rests_s)

    async def copy() -> None:
        while True:
            await gateways[-1].lull()
            met.append(is_waiting)
            await asyncio.sleep(0.001)

    tasks = [loop.create_task(work()) for work in (client, copy)]
    world.run_for(1.0)
    assert not any(task.done() for task in tasks)
    loop.die()
    return met


def test_copies_go_between_requests() -> None:
    """Decision 101."""
    met = pieces_beside_a_client(waits_s=0.007, rests_s=0.013)
    assert not any(met)
    assert len(met) > 500


@pytest.mark.parametrize("waits_s", [0.003, 10.0], ids=["one after the other", "no answer"])
def test_copies_go_on_beside_clients_that_never_rest(waits_s: float) -> None:
    """A busy node has no lull, and its blobs need their copies all the same."""
    assert len(pieces_beside_a_client(waits_s=waits_s, rests_s=0.0)) > 850
