"""Log lines and metrics."""

import asyncio
import io
import json

import pytest

from sos.base.reporting.metrics import Metrics, render
from sos.base.reporting.telemetry import REQUEST_ID, Log, RateLimitedLog
from tests.support.clock import ManualClock


def test_log_lines_are_json_with_common_fields() -> None:
    """Each line has a stable event name, its fields, the node and the request id."""
    stream = io.StringIO()
    log = Log(stream=stream)
    log.configure(level="info", node="n1@0", process="core")

    log.debug("hidden.event")
    token = REQUEST_ID.set("req-1")
    log.info("blob.write.done", blob=b"\x01\xff", count=3)
    REQUEST_ID.reset(token)

    (line,) = stream.getvalue().splitlines()
    document = json.loads(line)
    assert document["event"] == "blob.write.done"
    assert document["level"] == "info"
    assert document["node"] == "n1@0"
    assert document["request_id"] == "req-1"
    assert document["blob"] == "01ff"
    assert document["count"] == 3


def test_buffered_lines_are_written_together_and_in_order() -> None:
    """Request lines are written in batches, and later lines never overtake them."""
    stream = io.StringIO()
    log = Log(stream=stream)

    async def run() -> None:
        log.info_soon("request.done", {"number": 1})
        log.info_soon("request.done", {"number": 2})
        assert stream.getvalue() == ""
        log.warning("disk.low", number=3)
        log.info_soon("request.done", {"number": 4})
        log.flush()

    asyncio.run(run())
    log.info_soon("request.done", {"number": 5})  # Without a loop, this writes at once.

    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert [line["number"] for line in lines] == [1, 2, 3, 4, 5]
    assert lines[2]["event"] == "disk.low"


@pytest.mark.parametrize("text", ["plain", 'a": "b,\\', "\n\x1b", "\x7f", "\x9b\u2028é", "\udcff"])
def test_buffered_line_is_escaped_like_any_other(text: str) -> None:
    stream = io.StringIO()
    log = Log(stream=stream)

    log.info("request.done", key=text, status=200, ms=0.001)
    log.info_soon("request.done", {"key": text, "status": 200, "ms": 0.001})

    direct, buffered = (line.partition('"level"')[2] for line in stream.getvalue().splitlines())
    assert buffered == direct


def test_repeated_warning_is_logged_once_a_minute(capsys: pytest.CaptureFixture[str]) -> None:
    """A flood of bad connections must fill neither the disk with lines nor memory with kinds."""
    clock = ManualClock()
    seldom = RateLimitedLog(clock)

    for _ in range(100):
        seldom.warning("peer.refused", "10.0.0.9 no key", remote="10.0.0.9")
    seldom.warning("peer.refused", "10.0.0.8 no key", remote="10.0.0.8")
    clock.advance(61)
    seldom.warning("peer.refused", "10.0.0.9 no key", remote="10.0.0.9")

    remotes = [json.loads(line)["remote"] for line in capsys.readouterr().err.splitlines()]
    assert remotes == ["10.0.0.9", "10.0.0.8", "10.0.0.9"]


def test_many_distinct_kinds_do_not_flood_the_log(capsys: pytest.CaptureFixture[str]) -> None:
    """A kind may contain text that a remote client chose."""
    clock = ManualClock()
    seldom = RateLimitedLog(clock)

    for number in range(5000):
        seldom.warning("peer.refused", f"refused: {number}")
    events = [json.loads(line)["event"] for line in capsys.readouterr().err.splitlines()]
    assert events == ["peer.refused"] * 256 + ["log.muted"]

    clock.advance(61)
    seldom.warning("peer.refused", "wrong key")
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_closed_log_stream_raises_no_error() -> None:
    """A closed stderr must not stop a node."""
    stream = io.StringIO()
    stream.close()
    Log(stream=stream).error("disk.failed")


def test_an_exception_is_logged_with_its_traceback_on_one_line() -> None:
    """A bug leaves its traceback in the log, as a field."""
    stream = io.StringIO()
    log = Log(stream=stream)
    try:
        raise ValueError("boom")
    except ValueError:
        log.error("bug", exc_info=True)  # noqa: G201 - our own log
    (line,) = stream.getvalue().splitlines()
    assert "ValueError: boom" in json.loads(line)["traceback"]


def test_metrics_of_all_processes_are_rendered_once() -> None:
    """/metrics covers all processes of the node, in the Prometheus text format."""
    metrics = Metrics()
    requests = metrics.counter("sos_requests", "Requests", "operation")
    requests.add(2, "PutObject")
    metrics.gauge("sos_depth", "Depth", lambda: 7)
    seconds = metrics.histogram("sos_seconds", "Time", bounds=(0.1, 1.0))
    for value in (0.05, 0.5, 5.0):
        seconds.observe(value)
    samples = json.loads(json.dumps(metrics.samples()))  # Samples cross the link as plain values.

    text = render({"core": samples, "gateway-0": samples}).decode()

    assert 'sos_requests_total{operation="PutObject",process="core"} 2.0' in text
    assert 'sos_depth{process="gateway-0"} 7.0' in text
    assert 'sos_seconds_bucket{le="0.1",process="core"} 1.0' in text
    assert 'sos_seconds_bucket{le="+Inf",process="core"} 3.0' in text
    assert text.count("# TYPE sos_requests_total counter") == 1
