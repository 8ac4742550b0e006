"""Erasure coding in the node simulation, with its checks of placement, reads and the status."""

import asyncio

import pytest

from sos.base.errors import OutcomeUnknown
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.keys import first_index_of
from sos.cluster.schedulers.gc_watermark import WatermarkSamples
from sos.workers.erasure.recoder import Recoder
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import run_plain, run_seed
from tests.support.raft_sim.traces import assert_one_trace

_QUICK = {"erasure": "2+1", "seconds": 3.0, "load": "light", "timers": "short"}
# Each case has its choices, its faults, and the events that they must cause.
_CASES = {
    "rot": (
        {},
        [Fault(0.1 * number, "rot", f"n{number % 3 + 1}") for number in range(1, 6)],
        ("fragment_damaged", "fragment_replaced"),
    ),
    "down": ({}, [Fault(0.1, "stay_away", "n1", "", 3.0)], ("blob_encoded",)),
    "wipe": (
        {"destroys": "disks", "replicas": 2},
        [Fault(0.5, "lose_disk", "leader")],
        ("disk_lost", "fragment_replaced"),
    ),
    "off": (
        {"encryption": True},
        [Fault(1.0, "set_erasure", "leader", "off"), Fault(2.5, "power_cut", "n2")],
        ("blob_decoded",),
    ),
    "convert": (
        {"nodes": 4, "zones": 2},
        [Fault(1.0, "set_erasure", "leader", "2+2"), Fault(2.0, "blackout", "n1")],
        ("blob_converted",),
    ),
    "remove": (
        {"nodes": 4, "changes": True},
        [Fault(0.5, "remove_member", "n2")],
        ("member_drained", "fragment_replaced"),
    ),
    "recover": (
        {"destroys": "disks"},
        [Fault(0.5, "recover", "n1")],
        ("recovered", "fragment_replaced"),
    ),
    "upgrade": ({"level": "raised"}, [], ("level_raised", "blob_encoded")),
}


@pytest.mark.timeout(240)
@pytest.mark.parametrize("case", _CASES)
@pytest.mark.long_except("rot", "wipe", "off")
def test_encoded_blobs_survive_a_fault_and_settle(case):
    """P14 P27 P31 P32: objects stay readable, and in the end each has exactly its files."""
    choices, faults, events = _CASES[case]

    report = run_plain(1, faults=faults, **_QUICK, **choices)

    assert not report.violations, str(report.violations[0])
    assert [event for event in events if not report.counts[event]] == []


@pytest.mark.timeout(240)
def test_fragments_stay_when_the_answer_to_their_commit_is_lost(monkeypatch):
    """P13: an encoder that does not know the outcome must leave its files to the sweep."""
    commit = Recoder._commit

    async def lose_answer(self, command):
        await commit(self, command)
        raise OutcomeUnknown("the leader changed")

    monkeypatch.setattr(Recoder, "_commit", lose_answer)

    report = run_plain(1, faults=[], **_QUICK)

    assert not report.violations, str(report.violations[0])
    assert report.counts["blob_encoded"]


@pytest.mark.timeout(240)
def test_late_commit_cannot_list_fragments_that_were_deleted_for_space(monkeypatch):
    """P13: the first encoders stall before their commit, until one of their files is collected."""
    commit, drop, dropped, resumed = Recoder._commit, BlobFiles.drop, set(), []
    floor = WatermarkSamples.floor

    async def little_space(self):
        return int(asyncio.get_running_loop().time()) % 1000 << 20  # It changes, as under load.

    async def note_drop(self, blob):
        dropped.add(blob)
        return await drop(self, blob)

    async def stall(self, command):
        if not resumed:
            stalled = [one.blob for one in command.fragments]
            while dropped.isdisjoint(stalled):  # noqa: ASYNC110 - on other simulated nodes
                await asyncio.sleep(0.1)
            watermark = self._access.peek(lambda view: view.gc_watermark())
            result = await self._access.link.propose(command)
            resumed.append((watermark <= first_index_of(stalled[0]), result.existed))
        await commit(self, command)

    monkeypatch.setattr(Recoder, "_commit", stall)
    monkeypatch.setattr(BlobFiles, "drop", note_drop)
    monkeypatch.setattr(BlobFiles, "least_free_bytes", little_space)
    monkeypatch.setattr("sos.workers.gc._ABANDON_DELAYS", 0.5)
    monkeypatch.setattr("sos.workers.gc._SEARCH_PAUSE_FACTOR", 0)
    monkeypatch.setattr(WatermarkSamples, "floor", lambda self: floor(self) if resumed else None)

    report = run_plain(1, faults=[], **_QUICK)

    assert not report.violations, str(report.violations[0])
    assert resumed[0] == (True, False), "collected ahead of the watermark, and then refused"
    assert report.counts["blob_encoded"]


@pytest.mark.long
@pytest.mark.timeout(240)
def test_status_admits_that_a_zone_holds_too_many_fragments():
    """P27: the catalog survives the loss of any of three zones, but four fragments do not."""
    layout = {"nodes": 4, "storage_nodes": 1, "zones": 3, "erasure": "3+1"}

    report = run_plain(1, faults=[], **_QUICK | layout)

    assert not report.violations, str(report.violations[0])


@pytest.mark.long
@pytest.mark.timeout(240)
@pytest.mark.parametrize(("seed", "scheme"), list(enumerate(["2+1", "2+1", "2+2", "3+1", "3+2"])))
def test_erasure_coding_holds_in_random_configurations(seed, scheme):
    report = run_seed(seed, erasure=scheme)

    assert not report.violations, f"{report.violations[0]}\nreplay: {report.replay}"


@pytest.mark.long
@pytest.mark.timeout(240)
def test_simulation_of_erasure_coding_is_deterministic():
    assert_one_trace(
        "from tests.support.node_sim.schedule import run_seed\n"
        "print([run_seed(1, erasure='2+1', nodes=4).digest])"
    )


@pytest.mark.timeout(240)
def test_slow_encoder_commits_although_space_is_short(monkeypatch):
    commit = Recoder._commit

    async def little_space(self):
        return int(asyncio.get_running_loop().time() * 10) % 1000 << 20

    async def commit_late(self, command):
        await asyncio.sleep(2.4)  # Longer than the first wait, and shorter than the orphan age.
        await commit(self, command)

    monkeypatch.setattr(Recoder, "_commit", commit_late)
    monkeypatch.setattr(BlobFiles, "least_free_bytes", little_space)
    monkeypatch.setattr("sos.workers.gc._ABANDON_DELAYS", 0.9)
    monkeypatch.setattr("sos.workers.gc._SEARCH_PAUSE_FACTOR", 0)

    report = run_plain(1, faults=[], **_QUICK)

    assert not report.violations, str(report.violations[0])
    assert report.counts["blob_encoded"]
