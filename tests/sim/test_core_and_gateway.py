"""Whole nodes: what a gateway gets from its core, and what it does without one. Times are virtual."""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import Final

import pytest

from sos.base.errors import Unavailable
from sos.catalog.schema.model import WriteCondition
from tests.support.crash.calls import Run, _read
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.streams import End

_INLINE_BYTES: Final = 300


def _check_answers_nothing_stale(run: Run, lonely: Machine, other: Machine) -> None:
    """The catalog of ``lonely`` shows the key as it was; its gateway lives."""
    run.asked = other
    run.until(lambda: run.cluster.leader() not in (lonely, None))
    run.put("before", _INLINE_BYTES)
    assert "before" in run.stored
    run.asked = lonely
    assert isinstance(run.ask(partial(_read, "before")), Unavailable)


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_without_its_core_a_gateway_answers_no_read(run: Run, role: int) -> None:
    """Scenario 91; P8: its supervisor takes as long as it likes to notice."""
    machines = run.roles()
    lonely = machines[role]

    lonely._end_core()

    _check_answers_nothing_stale(run, lonely, machines[2])
    lonely.kill()
    run.check_everywhere()


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_a_core_that_wakes_after_30_s_lets_no_stale_read_pass(run: Run, role: int) -> None:
    """Scenario 92; P8: not the one either that waits in its socket, while it still takes itself for what it was."""
    world, machines = run.cluster.world, run.roles()
    lonely, began = machines[role], world.now
    core = lonely.loops()[0]

    core.pause()

    _check_answers_nothing_stale(run, lonely, machines[2])
    world.run_until(began + 30.0)
    waiting = run.cluster.call(partial(_read, "before"), lonely.gateways[0])
    world.run_for(0.01)
    core.resume()
    run.until(partial(bool, waiting))
    assert waiting[0] == run.stored["before"] or isinstance(waiting[0], Unavailable)
    run.check_everywhere()


@pytest.mark.parametrize("share", [0.0, 0.5, 1.0], ids=["lost", "half", "whole"])
def test_a_link_that_breaks_at_any_message_swaps_once(
    run: Run, share: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 94; P4, P8: a swap that was judged a second time would meet its own ETag, and be refused."""
    streams, (_, asked, _) = run.cluster.streams, run.roles()
    run.asked, send, left = asked, streams.send, 0

    def breaking(end: End, data: bytes, spent_s: float) -> None:
        nonlocal left
        is_link = end.machine == end.peer.machine == asked.name
        left -= is_link
        if not is_link or left:
            send(end, data, spent_s)
            return
        if arrives := data[: int(share * len(data))]:
            send(end, arrives, spent_s)
        streams.cut_off(end)

    monkeypatch.setattr(streams, "send", breaking)
    for message in count(1):
        left = message
        run.put("before", _INLINE_BYTES, WriteCondition(if_match=run.stored["before"]))
        assert "before" in run.stored, f"message {message}"
        assert run.ask(partial(_read, "before")) == run.stored["before"]
        if left > 0:
            break
        assert message < 100

    assert message > 4, "a command, a barrier, and their answers"


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_a_write_is_answered_before_a_commit_that_is_due_at_once(
    run: Run, monkeypatch: pytest.MonkeyPatch, role: int
) -> None:
    """Decision 16: its answer lay in the core until the end of the turn, behind the catalog's sync."""
    machines = run.roles()
    leader, run.asked = machines[0], machines[role]
    assert leader.member is not None
    assert leader.store is not None
    commit = leader.store.commit

    def slowly() -> None:
        leader.loops()[0].clock.spent_s += 0.2
        commit()

    monkeypatch.setattr(leader.store, "commit", slowly)
    leader.member.raft.listener.is_slow_to_apply = lambda _: True
    began = run.cluster.world.now

    run.put("new", _INLINE_BYTES)

    assert "new" in run.stored
    assert run.answered_at - began < 0.1
