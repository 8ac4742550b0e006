"""The link between a gateway and its core, and a gateway that has lost its core."""

from functools import partial
from itertools import count
from typing import Final

import pytest

from sos.base.errors import Unavailable
from sos.catalog.schema.model import WriteCondition
from sos.raft.node import RaftNode
from tests.support.crash.calls import Run, _read
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.streams import End

_INLINE_BYTES: Final = 300


def _check_refuses_stale_read(run: Run, stale: Machine, other: Machine) -> None:
    """Overwrite a key through ``other``, and check that ``stale`` refuses to read it.

    The gateway of ``stale`` is running, and its catalog still has the old version.
    """
    run.asked = other
    run.until(lambda: run.cluster.leader() not in (stale, None))
    run.put("before", _INLINE_BYTES)
    assert "before" in run.stored
    run.asked = stale
    assert isinstance(run.ask(partial(_read, "before")), Unavailable)


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_gateway_without_its_core_serves_no_read(run: Run, role: int) -> None:
    """P8: this holds however long the supervisor takes to notice the dead core."""
    machines = run.roles()
    stale = machines[role]

    stale._end_core()

    _check_refuses_stale_read(run, stale, machines[2])
    stale.kill()
    run.check_everywhere()


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_core_resumed_after_30_s_allows_no_stale_read(run: Run, role: int) -> None:
    """P8: this includes a read queued in the socket while the core believes in its old role."""
    world, machines = run.cluster.world, run.roles()
    stale, began = machines[role], world.now
    core = stale.loops()[0]

    core.pause()

    _check_refuses_stale_read(run, stale, machines[2])
    world.run_until(began + 30.0)
    waiting = run.cluster.call(partial(_read, "before"), stale.gateways[0])
    world.run_for(0.01)
    core.resume()
    run.until(partial(bool, waiting))
    assert waiting[0] == run.stored["before"] or isinstance(waiting[0], Unavailable)
    run.check_everywhere()


@pytest.mark.parametrize("share", [0.0, 0.5, 1.0], ids=["lost", "half", "whole"])
def test_conditional_put_applies_once_wherever_the_link_breaks(
    run: Run, share: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P4, P8: a swap that was evaluated twice would find its own ETag and be rejected."""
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
    monkeypatch.setattr(RaftNode, "settled_state", lambda _: None)  # Every read uses the link.
    for message in count(1):
        left = message
        run.put("before", _INLINE_BYTES, WriteCondition(if_match=run.stored["before"]))
        assert "before" in run.stored, f"message {message}"
        assert run.ask(partial(_read, "before")) == run.stored["before"]
        if left > 0:
            break
        assert message < 100

    assert message > 4, "expected a command, a barrier and their replies"


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_write_is_answered_before_an_immediate_catalog_commit(
    run: Run, monkeypatch: pytest.MonkeyPatch, role: int
) -> None:
    """The response must not wait in the core for the catalog's sync at the end of the tick."""
    machines = run.roles()
    leader, run.asked = machines[0], machines[role]
    assert leader.member is not None
    assert leader.store is not None
    commit = leader.store.commit

    def slowly() -> None:
        leader.loops()[0].clock.spent_s += 0.2
        commit()

    monkeypatch.setattr(leader.store, "commit", slowly)
    monkeypatch.setattr(leader.member.raft._applier, "_has_slow_entry", lambda *_: True)
    began = run.cluster.world.now

    run.put("new", _INLINE_BYTES)

    assert "new" in run.stored
    assert run.answered_at - began < 0.1
