"""A gateway's trace buffers, and what `sos trace` concludes from their batches."""

import asyncio
import json

import msgspec
import pytest
from click.testing import CliRunner

from sos.admin.operations.trace import TracePage
from sos.base.limits import MIB
from sos.base.reporting.trace import TRACES_MAX, Poll
from sos.cli.commands import sos
from sos.cli.trace.coverage import SILENT_PAGES_MAX, Coverage
from sos.s3.tracer import Tracer
from tests.support.clock import ManualClock, ManualIds
from tests.support.cluster.nodes import free_ports

FIELDS = {"bucket": "photos", "key": "in/a", "status": 404, "access_key": "AK"}
POLL = Poll("a")
STARTED = ["tracing n0; Ctrl-C stops"]


def new_tracer(**options):
    return Tracer(ManualClock(), ManualIds(), **options)


def page_of(*tracers, poll=POLL):
    async def answers():
        return [tracer.answer(poll) for tracer in tracers]

    batches = [
        {**msgspec.structs.asdict(batch), "node": "n0", "requests": json.loads(batch.requests)}
        for batch in asyncio.run(answers())
    ]
    return msgspec.convert({"members": {"n0": None}, "batches": batches}, TracePage)


@pytest.mark.parametrize(
    ("name", "matching", "other"),
    [
        ("bucket", "photos", "photo"),
        ("key", "in/a", "in/"),
        ("prefix", "in/", "a"),
        ("access_key", "AK", "A"),
        ("statuses", (403, 404), (200,)),
        ("slower_than_ms", 250, 251),
    ],
)
def test_each_trace_has_its_own_filter(name, matching, other):
    tracer, polls = new_tracer(), [Poll("a", **{name: matching}), Poll("b", **{name: other})]
    for poll in polls:
        page_of(tracer, poll=poll)
    tracer.record(FIELDS, 0.25)
    assert [len(page_of(tracer, poll=poll).batches[0].requests) for poll in polls] == [1, 0]


def test_full_buffer_and_lost_page_are_counted_exactly():
    tracer, coverage = new_tracer(), Coverage()
    assert coverage.notes(page_of(tracer)) == STARTED
    tracer.record(FIELDS, 0)
    page_of(tracer)  # Lost.
    for _ in range(3000):
        tracer.record({**FIELDS, "key": "x" * 1000}, 0)

    page = page_of(tracer)

    assert len(msgspec.json.encode(page)) < MIB
    (note,) = coverage.notes(page)
    assert note.startswith(f"dropped {3001 - len(page.batches[0].requests):,} of the lines from n0")
    assert coverage.notes(page_of(tracer)) == []


def test_abandoned_trace_ends_and_the_gap_is_reported():
    tracer, coverage = new_tracer(lease_s=0.01), Coverage()
    coverage.notes(page_of(tracer))

    async def abandon():
        tracer.answer(POLL)
        await asyncio.sleep(0.02)  # The loop runs timers in order.

    asyncio.run(abandon())
    assert not tracer.recordings
    assert "may be missing" in coverage.notes(page_of(tracer))[0]


def test_gateway_with_too_many_traces_is_reported_until_one_stops():
    tracer, coverage = new_tracer(), Coverage()
    for number in range(TRACES_MAX):
        page_of(tracer, poll=Poll(str(number)))
    assert "it serves 8 other traces" in coverage.notes(page_of(tracer))[0]
    tracer.answer(Poll("0", stop=True))
    assert coverage.notes(page_of(tracer)) == ["now tracing n0"]


@pytest.mark.parametrize(
    ("answering", "reason"), [(0, "it does not answer"), (1, "only 1 of its 2 gateways answered")]
)
def test_silent_gateway_is_reported_once(answering, reason):
    tracers, coverage = [new_tracer(gateway=n, gateway_count=2) for n in range(2)], Coverage()
    assert coverage.notes(page_of(tracers[0])) == []
    assert coverage.notes(page_of(*tracers)) == STARTED
    pages = [page_of(*tracers[:answering]) for _ in range(2 * SILENT_PAGES_MAX)]
    notes = [note for page in pages for note in coverage.notes(page)]
    assert notes == [f"requests to n0 are missing: {reason}"]
    assert coverage.notes(page_of(*tracers)) == ["now tracing n0"]


@pytest.mark.parametrize(
    "flags",
    [
        ("--status", "4x4"),
        ("--slower-than", "100"),
        ("--bucket", "s3://photos/2026/"),
        ("--access-key", ""),
        ("--key", ""),
        ("--prefix", "\udcff"),
        ("--key", "a", "--prefix", "b"),
    ],
)
def test_bad_filter_is_a_usage_error(flags):
    result = CliRunner().invoke(sos, ["trace", "--admin", f"127.0.0.1:{free_ports(1)[0]}", *flags])
    assert result.exit_code == 2
    assert flags[0] in result.output
