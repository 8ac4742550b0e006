"""The job slot of the core."""

from sos.cluster.schedulers.jobs import JobSlot
from sos.link.jobs import Job
from tests.support.job_gateway import JobGateway


class ListHolders(Job[int, frozenset[str]], frozen=True):
    blob: bytes


def test_a_slot_runs_one_job_and_decodes_its_progress_and_result():
    gateway, outcomes = JobGateway(), []
    slot = JobSlot(gateway.jobs)
    assert slot.start(ListHolders(b"a"), outcomes.append)
    assert not slot.start(ListHolders(b"b"), outcomes.append)
    assert gateway.started == [ListHolders(b"a")]
    gateway.report(3)
    assert slot.progress == 3
    gateway.finish(["n1"])
    assert (outcomes, slot.is_running, slot.progress) == ([frozenset({"n1"})], False, None)


def test_a_cancelled_job_holds_its_slot_until_it_ends_once():
    gateway, outcomes = JobGateway(), []
    slot = JobSlot(gateway.jobs)
    slot.start(ListHolders(b"a"), outcomes.append)
    slot.cancel()
    assert slot.is_running
    assert gateway.cancelled == gateway.started
    gateway.jobs.gateway_lost(gateway)
    gateway.finish([])
    assert [str(outcome) for outcome in outcomes] == ["gateway lost"]


def test_no_job_starts_without_a_gateway():
    gateway = JobGateway()
    gateway.is_connected = False
    slot = JobSlot(gateway.jobs)
    assert not slot.start(ListHolders(b"a"), print)
    assert not slot.is_running
