"""A gateway reports that it refuses all uploads, but not that it is busy."""

import asyncio
from types import SimpleNamespace

import pytest

from sos.base.errors import QueueFull, StorageFull
from sos.base.limits import KIB, MIB
from sos.s3.error_map import unavailable_error
from sos.s3.errors import BadDigest, InternalError
from sos.s3.http.parser import parse_head
from sos.s3.upload_health import CHECK_S, UploadHealth
from tests.support.clock import ManualClock

OVERLOAD = QueueFull("timed out waiting for disks to accept data")


class Request:
    def __init__(self, operation):
        self.operation = operation


def wire(size_bytes, *lines):
    head = ["PUT /b/k HTTP/1.1", "Host: h", f"Content-Length: {size_bytes}", *lines]
    return parse_head("\r\n".join(head).encode())


class Gateway:
    def __init__(self):
        self.clock = ManualClock()
        self.health = UploadHealth(self.clock)
        self.trials = 0

    def refuse(self, size_bytes=MIB, *, cause=OVERLOAD, answer=None, operation="PutObject"):
        answer = answer or unavailable_error(cause)
        self.health.failed(Request(operation), wire(size_bytes), answer, cause)

    def accept(self, size_bytes, *lines, operation="PutObject"):
        self.health.succeeded(Request(operation), wire(size_bytes, *lines))

    def run(self, seconds, clients=lambda: None, *, trial_error=None):
        """Call ``clients`` once a second. Return whether anything was reported meanwhile."""

        async def try_upload():
            self.trials += 1
            if trial_error is not None:
                raise trial_error

        was_reported = False
        for second in range(1, seconds + 1):
            clients()
            self.clock.advance(1)
            if second % CHECK_S == 0:
                asyncio.run(self.health.check(try_upload))
            was_reported |= self.health.report() is not None
        return was_reported


@pytest.fixture
def gateway():
    return Gateway()


@pytest.mark.parametrize("operation", ["PutObject", "UploadPart", "PostObject"])
@pytest.mark.parametrize("answer", [None, InternalError()])
def test_lasting_refusals_are_reported_until_an_upload_succeeds(gateway, operation, answer):
    def refuse():
        gateway.refuse(100, answer=answer, operation=operation)

    assert not gateway.run(25, refuse)
    assert gateway.run(10, refuse)
    report = gateway.health.report()
    assert (report.duration_s, report.only_blobs, report.lacks_space) == (34, False, False)

    gateway.accept(0, operation="GetObject")
    assert gateway.health.report() is not None
    gateway.accept(100, operation=operation)
    assert gateway.health.report() is None


def test_inline_bodies_do_not_hide_that_blobs_are_refused(gateway):
    def clients():
        gateway.refuse(cause=StorageFull("full"))
        gateway.accept(16 * KIB + 200, f"x-amz-decoded-content-length: {16 * KIB}")

    assert gateway.run(40, clients)
    assert gateway.health.report().only_blobs
    assert gateway.health.report().lacks_space
    gateway.accept(16 * KIB + 1)
    assert gateway.health.report() is None


@pytest.mark.parametrize("size_bytes", [100, MIB])
def test_shedding_most_of_the_load_is_not_reported(gateway, size_bytes):
    gateway.refuse(MIB)
    for _ in range(10):
        assert not gateway.run(20, lambda: gateway.refuse(size_bytes))
        gateway.accept(size_bytes)


def test_gateway_that_is_full_of_long_uploads_is_reported_only_if_they_stall(gateway):
    body = SimpleNamespace(received_bytes=0)
    gateway.health.began(Request("PutObject"), body)

    def clients():
        body.received_bytes += MIB
        gateway.refuse()

    assert not gateway.run(300, clients)
    assert gateway.run(40, gateway.refuse)


def test_mistakes_of_clients_and_other_requests_are_no_evidence(gateway):
    def clients():
        gateway.refuse(answer=BadDigest())
        gateway.refuse(operation="GetObject")
        gateway.refuse(operation="CopyObject")

    assert not gateway.run(100, clients, trial_error=OVERLOAD)
    assert gateway.trials == 0


def test_trials_decide_once_the_clients_have_given_up(gateway):
    gateway.refuse()
    gateway.run(600, trial_error=OVERLOAD)
    assert "timed out waiting for disks" in gateway.health.report().reason

    gateway.run(10)
    assert gateway.health.report() is None
    trials = gateway.trials
    assert not gateway.run(100)
    assert gateway.trials == trials
