"""Clients retry conditional writes through any node while nodes fail and responses are lost."""

import hashlib
from copy import replace

import pytest

from sos.catalog.schema.model import AccessKeyId, Stored, WriteCondition
from sos.catalog.schema.results import Rejection
from sos.service.objects.requests import FoundObject, Invocation, ObjectRef, PutRequest
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.faults import NETWORK_AND_PROCESS_FAULTS as FAULTS
from tests.support.node_sim.faults import Injector
from tests.support.node_sim.scenario import ANSWER_S
from tests.support.node_sim.schedule import capturing_logs, draw_faults
from tests.support.node_sim.workloads.clients import BUCKET, Body
from tests.support.samples.catalog import PLAIN

FAULTS_S = 10.0
CALLS_MIN = 20
COUNTER = ObjectRef(AccessKeyId(ACCESS_KEY), BUCKET, "counter")


def value(number):
    """Every third value is too large for the catalog, and becomes a blob."""
    return b"%d " % number + bytes(20_000 if number % 3 == 0 else 0)


class RetryingClient:
    """The only writer of a counter. Each increment is a compare-and-swap, so none may fail."""

    def __init__(self, cluster, *, sends_invocation_id):
        self.cluster = cluster
        self.sends_invocation_id = sends_invocation_id
        self.lost_answers = 0

    def call(self, ask):
        """Retry as an SDK does: after a timeout, a 500 or 503, or a lost response."""
        world = self.cluster.world
        for attempt in range(1, 1000):
            assert world.wait_for(lambda: bool(self.cluster.serving()), ANSWER_S)
            answers = self.cluster.call(lambda cases, attempt=attempt: ask(cases, attempt))
            timeout_s = world.load.choice((0.004, 1.0, 12.0))  # the attempt may still be running
            world.wait_for(lambda answers=answers: bool(answers), timeout_s)
            if answers and not isinstance(answers[0], Exception):
                if world.load.random() < 0.6:
                    return answers[0]
                self.lost_answers += 1
        raise AssertionError("the cluster never answered")

    def write(self, number):
        condition = WriteCondition(if_none_match_any=True)
        if number:
            condition = WriteCondition(if_match=hashlib.md5(value(number - 1)).hexdigest())

        async def put(cases, attempt):
            invocation = Invocation(f"call-{number}", is_first_attempt=attempt == 1)
            request = PutRequest(COUNTER, PLAIN, condition)
            if self.sends_invocation_id:
                request = replace(request, invocation=invocation)
            data = value(number)
            refusal = await cases.objects.check_write(
                cases.sessions.internal(), COUNTER, condition, len(data), request.invocation
            )
            return refusal or await cases.objects.put(
                cases.sessions.internal(), request, Body(data, 0.0, declares_length=True)
            )

        return self.call(put)

    def read(self):
        return self.call(
            lambda cases, _: cases.reader.find(cases.sessions.internal(), COUNTER, with_body=False)
        )


def count_up(seed, *, sends_invocation_id):
    """Return the results of all increments, up to and including the first that fails."""
    cluster = Cluster(seed, gateways=1)
    try:
        with capturing_logs(cluster):
            world = cluster.world
            cluster.start()
            assert world.wait_for(cluster.is_serving, ANSWER_S)
            made = cluster.call(
                lambda cases: cases.buckets.create(
                    cases.sessions.internal(), COUNTER.access_key, BUCKET
                )
            )
            assert world.wait_for(lambda: bool(made), ANSWER_S)
            world.run_for(1.0)  # the members report their feature levels
            injector, end_s = Injector(cluster), world.now + FAULTS_S
            for fault in draw_faults(seed, 3, FAULTS_S):
                if fault.kind in FAULTS:
                    world.at(fault.at, lambda fault=fault: injector.inject(fault))
            cluster.keep_up(lambda: world.process.uniform(0.1, 2.5))
            client = RetryingClient(cluster, sends_invocation_id=sends_invocation_id)
            results = []
            while world.now < end_s or len(results) < CALLS_MIN:
                results.append(client.write(len(results)))
                if not isinstance(results[-1], Stored):
                    break
                found = client.read()
                assert isinstance(found, FoundObject)
                assert found.record.commit_index == results[-1].commit_index
                world.run_for(0.2)
            cluster.watch.check()
            assert client.lost_answers
            return results
    finally:
        cluster.close()


@pytest.mark.parametrize("seed", range(3))
def test_retried_compare_and_swap_never_fails_against_its_own_write(seed):
    results = count_up(seed, sends_invocation_id=True)

    assert [result for result in results if not isinstance(result, Stored)] == []


def test_without_an_invocation_id_a_retry_fails_against_its_own_write():
    """The same schedule does produce the fault that the invocation id prevents."""
    assert count_up(0, sends_invocation_id=False)[-1] in (
        Rejection.PRECONDITION_FAILED_IF_MATCH,
        Rejection.PRECONDITION_FAILED_IF_NONE_MATCH,
    )
