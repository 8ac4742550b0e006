"""`sos member add` and `replace` time out if, and only if, an operator has to intervene."""

import asyncio
import os
from collections.abc import AsyncGenerator
from typing import Any, Final

import pytest

from sos.base.limits import KIB, MIB
from sos.blob.rpc.exchange import PeerExchange
from sos.catalog.schema.model import Stored
from sos.workers.resync.protocol import Outcomes
from sos.workers.resync.pull import Puller
from sos.workers.resync.snapshot_transfer import ROUTE as SNAPSHOT_ROUTE
from tests.support.crash.calls import Run
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.status import warnings

_ADD: Final = {"action": "add", "name": "n4", "address": "10.0.0.4:9300"}
_WAIT_S: Final = 4.0  # `--wait`: longer than the pause between two snapshot attempts
_LOW_BYTES: Final = 512 * KIB


def _command(
    run: Run, document: dict[str, str], seconds: float, wait_s: float = _WAIT_S
) -> dict[str, Any]:
    """Wait as `sos member` does, and return the last response.

    Raises: AssertionError if the command has not ended after ``seconds``.
    """
    world = run.cluster.world
    end, moved_at = world.now + seconds, world.now
    while True:
        said = run.cluster.change(document, seconds=0.1)
        if not said.get("needs_person"):
            moved_at = world.now
        if said["state"] not in ("unknown", "working") or world.now - moved_at > wait_s:
            return said
        assert world.now < end, said


def _start_learner(run: Run) -> Machine:
    new = run.cluster.add("n4", "10.0.0.4")
    new.start()
    return new


def _outgrow_the_log(run: Run) -> None:
    for number in range(150):
        run.put(f"written-{number % 30}", 9_000)
    run.cluster.world.run_for(3.0)


@pytest.mark.parametrize("needs_snapshot", [True, False])
def test_add_gives_up_on_a_learner_with_a_full_disk(
    run: Run, free_bytes: dict[str, int], needs_snapshot: bool
) -> None:
    """Otherwise a script that runs the command would hang."""
    if needs_snapshot:
        _outgrow_the_log(run)
    free_bytes["n4"] = 100 * KIB
    _start_learner(run)

    assert "the disk of n4 is full" in _command(run, _ADD, 15.0)["step"]

    free_bytes.clear()
    assert _command(run, _ADD, 30.0)["state"] == "done"


def test_no_space_for_the_snapshot_ends_the_command_until_space_returns(
    run: Run, free_bytes: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old error must clear at once: a large snapshot may take minutes to send its first
    byte.
    """
    _outgrow_the_log(run)
    free_bytes["n4"] = 260 * KIB  # just above the free-space floor
    _start_learner(run)

    assert "no room for a copy" in _command(run, _ADD, 15.0)["step"]

    answer_body = PeerExchange.answer_body

    async def slowly(exchange: PeerExchange, *arguments: Any, **options: Any) -> None:
        if exchange.path.startswith(SNAPSHOT_ROUTE):
            await asyncio.sleep(2 * _WAIT_S)  # A large snapshot takes long to write.
        await answer_body(exchange, *arguments, **options)

    monkeypatch.setattr(PeerExchange, "answer_body", slowly)
    free_bytes.clear()
    assert _command(run, _ADD, 40.0)["state"] == "done"


def test_add_gives_up_on_a_learner_too_small_for_a_blob(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A replica that hits the reserve is deleted again, so the disk is never reported as low."""
    run.put("large", 3 * MIB)
    new, statvfs = _start_learner(run), os.statvfs

    def reported(path: str | os.PathLike[str]) -> os.statvfs_result:
        real, disk = statvfs(path), new.disk
        if not str(path).startswith(new.config.node.data):
            return real
        files = [name for name in disk.names if "/blobs/" in name and not disk.is_directory(name)]
        blocks = max(0, 2 * MIB - sum(map(disk.size, files))) // real.f_frsize
        return os.statvfs_result((*real[:3], blocks, blocks, *real[5:]))

    monkeypatch.setattr(os, "statvfs", reported)

    said = _command(run, _ADD, 60.0)

    assert said["needs_person"]
    assert "has no space" in said["step"]

    # The back-off between attempts is now 30 s, which is longer than the command waits.
    run.cluster.world.run_for(3.0)
    before = warnings(new)
    run.until(lambda: warnings(new) != before)  # another attempt has just failed
    monkeypatch.setattr(os, "statvfs", statvfs)
    assert _command(run, _ADD, 40.0, wait_s=8.0)["state"] == "done"


def test_dead_member_is_removed_before_replace_gives_up_on_a_low_disk(
    run: Run, free_bytes: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Four members, of which one is dead and one is low on space, have no quorum for blobs."""
    for module in ("addition", "removal", "rules"):
        monkeypatch.setattr(f"sos.cluster.membership.{module}.MEMBER_GONE_S", 20.0)
    cluster, (leader, old, other) = run.cluster, run.roles()
    run.put("before", 20_000)
    cluster.retire(old)
    run.asked = leader
    pull = Puller.pull

    async def late(*arguments: Any, **options: Any) -> AsyncGenerator[Outcomes]:
        await asyncio.sleep(2.0)  # the replica is still missing when the disk fills
        async for outcomes in pull(*arguments, **options):
            yield outcomes

    monkeypatch.setattr(Puller, "pull", late)
    _start_learner(run)
    replace = {**_ADD, "action": "replace", "name": old.name, "new": "n4"}
    for _ in range(60):
        cluster.ask_change(replace)
        if cluster.world.wait_for(lambda: "n4" in cluster.listed(), 0.5, step_s=0.001):
            break
    free_bytes["n4"] = _LOW_BYTES

    said = _command(run, replace, 50.0)

    assert "the disk of n4 is nearly full" in said["step"]
    assert cluster.listed() == {leader.name, other.name, "n4"}
    assert isinstance(run.put("after", 20_000), Stored)
