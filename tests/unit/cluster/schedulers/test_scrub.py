"""The scrub scheduler: request distribution, the pass that serves each request, and status."""

from sos.base.limits import MIB
from sos.catalog.schema.model import NodeId
from sos.cli.operations.scrub import scrub_problems
from sos.cluster.membership.promotion import RemovalCheckState
from sos.cluster.membership.removal_check import RemovalCheck
from sos.cluster.peers import messages
from sos.cluster.schedulers.resync import ResyncScheduler
from sos.cluster.schedulers.scrub import ScrubScheduler
from sos.raft.member_list import MemberList
from tests.support.clock import ManualClock
from tests.support.job_gateway import JobGateway

N1, N2, N3 = (NodeId(f"n{n}@000000000000000{n}") for n in (1, 2, 3))


class Ids:
    def __init__(self) -> None:
        self.count = 0

    def random_bytes(self, count: int) -> bytes:
        self.count += 1
        return self.count.to_bytes(count, "big")


class Harness:
    """The scheduler of one core."""

    def __init__(self, **options) -> None:
        self.clock = ManualClock()
        self.gateway = JobGateway()
        self.sent: list[messages.Message] = []
        self.scrubs = ScrubScheduler(
            node=N1,
            jobs=self.gateway.jobs,
            broadcast=self.broadcast,
            clock=self.clock,
            ids=Ids(),
            **options,
        )

    def broadcast(self, payload: bytes) -> None:
        self.sent.append(messages.decode(payload))

    def kinds(self) -> list[str]:
        return [type(job).__name__ for job in self.gateway.started]


def test_background_scrub_runs_whenever_there_is_a_gateway() -> None:
    """The background scrub is restarted after each gateway restart."""
    harness = Harness()
    harness.gateway.is_connected = False
    harness.scrubs.update()
    assert harness.kinds() == []
    harness.gateway.is_connected = True
    harness.scrubs.update()
    harness.scrubs.update()
    assert harness.kinds() == ["ScrubForever"]

    harness.gateway.fail()
    harness.scrubs.update()

    assert harness.kinds() == ["ScrubForever", "ScrubForever"]


def test_a_request_reaches_every_node_and_runs_once() -> None:
    """Neither a resent request nor the same request from a peer starts a second pass."""
    harness = Harness()
    request = harness.scrubs.start_now()
    assert messages.ScrubRequest(request) in harness.sent
    assert harness.scrubs.start_now(request) == request
    harness.scrubs.take_request(request)
    harness.scrubs.update()
    assert harness.kinds().count("ScrubNow") == 1
    assert harness.scrubs.own()["is_done"] is False

    harness.gateway.finish({"found": 2, "damaged_blobs": 1})

    own = harness.scrubs.own()
    assert (own["request"], own["is_done"], own["error"]) == (request, True, None)
    assert own["found"] == 2
    assert harness.scrubs.damaged_blobs == 1
    assert harness.scrubs.start_now() != request


def test_another_request_waits_for_the_running_pass() -> None:
    """Operators on two nodes each see the end of a whole pass that began after their request."""
    harness = Harness()
    first = harness.scrubs.start_now()
    harness.scrubs.take_request("second")
    assert harness.kinds().count("ScrubNow") == 1
    harness.gateway.finish({})
    assert harness.scrubs.own()["is_done"] is False

    harness.scrubs.update()

    assert harness.kinds().count("ScrubNow") == 2
    assert first != harness.scrubs.own()["request"] == "second"
    harness.scrubs.take_request(first)  # The request is resent.
    harness.gateway.finish({})
    (row,) = harness.scrubs.states([N1])
    assert scrub_problems([row | {"name": "n1"}], first) == [], (
        "the first request was reported as unserved"
    )


def test_pass_that_began_before_a_request_does_not_satisfy_it():
    """P27: a replica may have become corrupt after the running pass read it."""
    harness = Harness()
    requests = [harness.scrubs.start_now() for _ in range(3)]

    def problems(request):
        return scrub_problems([harness.scrubs.own() | {"name": "n1"}], request)

    harness.gateway.finish({})
    assert problems(requests[-1]), "the scrub succeeded without a pass after its request"

    harness.scrubs.update()
    harness.gateway.finish({})
    assert not any(map(problems, requests))
    assert harness.kinds().count("ScrubNow") == 2  # The waiting requests share one pass.


def test_scrub_request_is_resent_for_a_while() -> None:
    """A node that has just started may not be connected to all its peers yet."""
    harness = Harness()
    request = harness.scrubs.start_now()

    def is_resent_after(seconds: float) -> bool:
        harness.sent.clear()
        harness.clock.advance(seconds)
        harness.scrubs.update()
        return messages.ScrubRequest(request) in harness.sent

    assert is_resent_after(3.0)
    assert not is_resent_after(60.0)


def test_scrub_request_lost_in_a_restart_is_accepted_again() -> None:
    """The request keeps its id, so nodes that already know it do not scrub again."""
    harness = Harness()
    assert harness.scrubs.start_now("forgotten") == "forgotten"
    assert messages.ScrubRequest("forgotten") in harness.sent
    harness.gateway.finish({})

    harness.scrubs.start_now("forgotten")

    assert harness.kinds().count("ScrubNow") == 1


def test_pass_that_died_with_its_gateway_reports_an_error() -> None:
    """The pass is reported with an error, because the unread replicas may be corrupt."""
    harness = Harness()
    request = harness.scrubs.start_now()
    harness.gateway.fail()
    own = harness.scrubs.own()
    assert (own["request"], own["is_done"], own["error"]) == (request, True, "gateway lost")


def test_scrub_status_has_a_row_for_every_member() -> None:
    """``age_s`` shows how stale a row is, and is None for a member that never reported."""
    harness = Harness()
    harness.scrubs.take_state(N2, {"found": 7, "node": "another", "age_s": -1})
    harness.clock.advance(3.0)
    rows = harness.scrubs.states([N1, N2, N3])
    assert [row["node"] for row in rows] == [N1, N2, N3]
    assert [row["age_s"] for row in rows] == [0.0, 3.0, None]
    assert rows[1]["found"] == 7


def test_scrub_state_is_broadcast_on_change_and_periodically() -> None:
    """A newly connected peer learns the state within seconds, but it is not sent on every
    update.
    """
    harness = Harness()
    harness.scrubs.update()
    sent_count = len(harness.sent)
    harness.scrubs.update()
    assert len(harness.sent) == sent_count
    harness.gateway.report({"found": 1})
    harness.scrubs.update()
    assert len(harness.sent) == sent_count + 1
    harness.clock.advance(2.5)
    harness.scrubs.update()
    assert len(harness.sent) == sent_count + 2


def test_removal_check_reports_repairs_after_the_scrub() -> None:
    """During the repairs, the check reports their number instead of "MiB read 0"."""
    harness = Harness()
    resync_scheduler = ResyncScheduler(
        clock=harness.clock, jobs=JobGateway().jobs, send_result=lambda *_: None
    )
    look, members = RemovalCheck(resync_scheduler, harness.scrubs), MemberList(members=())
    look.state("n2", members)
    look.begin({N1})
    reading = {"reads": "blobs", "bytes_done": 7 * MIB, "unrepaired": 3}
    harness.gateway.report(reading)
    assert look.state("n2", members) == RemovalCheckState(read_mib=7)

    read = {"reads": "nothing", "bytes_done": 0, "last_bytes": 9 * MIB, "unrepaired": 3}
    harness.gateway.report(read)

    assert look.state("n2", members) == RemovalCheckState(read_mib=9, unrepaired=3)


def test_store_of_a_restore_scrubs_only_on_request() -> None:
    harness = Harness(is_restoring=True)
    harness.scrubs.update()
    harness.scrubs.start_now()
    assert harness.kinds() == ["ScrubNow"]
