"""A request that is cheap to send must be cheap to process. The tests count work, not time."""

import asyncio
import cProfile
from unittest.mock import create_autospec

import pytest

from sos.s3.access.policy.conditions import parse_conditions
from sos.s3.auth.sigv4 import parse_signed_headers
from sos.s3.documents import cors
from sos.s3.documents.multipart import parse_complete
from sos.s3.errors import MalformedXML, SignatureDoesNotMatch
from sos.s3.http.connection import Connection
from sos.s3.http.cooperative import TimeSlicer
from sos.s3.http.parser import TransferDecoder, WireError
from sos.s3.protocol import form
from sos.s3.protocol.xml import parse_delete, render_error
from tests.support.clock import ManualClock
from tests.support.samples.catalog import with_calls


def _call_count(profile: cProfile.Profile, function) -> int:
    """Return how often ``function`` was called while ``profile`` was active."""
    return sum(entry.callcount for entry in profile.getstats() if entry.code is function.__code__)


def test_form_field_header_is_parsed_once() -> None:
    """Parsing a long header again for each byte of the value blocks a gateway for seconds."""
    parser = form.FormParser(b"b")

    with cProfile.Profile() as profile:
        parser.feed(b'--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n')
        for _ in range(100):
            parser.feed(b"v")
        parser.feed(b"\r\n--b")

    assert parser.fields == {"a": "v" * 100}
    assert _call_count(profile, form.parse_disposition) == 1


def test_signed_header_names_are_deduplicated() -> None:
    """Without deduplication, a 24 KB request takes 1.6 GiB of memory and gets a 253 MB response."""
    assert parse_signed_headers("host" + ";a" * 7900) == ("a", "host")


def test_error_response_truncates_quoted_input() -> None:
    long = "&" * 100_000
    error = SignatureDoesNotMatch("key", "", "", "", long, "")

    assert len(render_error(error, resource=long, request_id="", host_id="")) < 150_000


def test_pipelined_requests_yield_to_the_event_loop() -> None:
    """A request that is refused at once awaits nothing, so the connection must yield explicitly."""

    class Refusing:
        count = 0

        async def handle(self, *_: object) -> None:
            self.count += 1

        def refuse(self, *_: object) -> None:
            raise AssertionError

    async def handled_in_one_iteration() -> int:
        handler = Refusing()
        connection = Connection(handler, asyncio.get_running_loop(), lambda _: None)
        connection.connection_made(create_autospec(asyncio.Transport, instance=True))
        connection.data_received(b"\r\n\r\nGET / HTTP/1.1\r\nHost: h\r\n\r\n" * 1000)
        await asyncio.sleep(0)
        return handler.count

    assert asyncio.run(handled_in_one_iteration()) == 1


def test_long_body_of_tiny_chunks_is_refused() -> None:
    """A few connections that send megabytes in one-byte chunks would block the loop for seconds."""
    lines = b"20\r\n" + b"x" * 32 + b"\r\n"
    pieces, _ = TransferDecoder().feed(b"1\r\nx\r\n" * 4000 + lines * 10_000)
    assert sum(map(len, pieces)) == 4000 + 32 * 10_000

    with pytest.raises(WireError, match="too small"):
        TransferDecoder().feed(b"1\r\nx\r\n" * 5000)


@pytest.mark.parametrize("origin", ["https://ours", "https://theirs"])
def test_a_preflight_does_not_cost_rules_times_names(origin: str) -> None:
    rule = cors.CorsRule(
        origins=("https://ours",),
        methods=("GET",),
        headers=("a*",),
        exposed=(),
        max_age_s=None,
        name="",
    )
    names = ",".join([*(f"a{number}" for number in range(1500)), "b"])

    with cProfile.Profile() as profile:
        headers = cors.preflight_headers([rule] * 100, origin=origin, method="GET", requested=names)

    assert headers is None
    assert _call_count(profile, cors.wildcard_matches) <= 100


@pytest.mark.parametrize("shape", ["H{}", "H{}*", "*H{}"])
def test_a_preflight_does_not_cost_allowed_headers_times_names(shape: str) -> None:
    """Matching 25,000 allowed headers against 256 names in pairs blocks a gateway for 2 s."""
    headers = (*map(shape.format, range(500)), "X*x")
    rules = [cors.CorsRule(origins=("*",), methods=("GET",), headers=headers)]

    def allows(names: str) -> bool:
        return bool(cors.preflight_headers(rules, origin="o", method="GET", requested=names))

    is_allowed, calls = with_calls(lambda: allows(",".join(f"x{at}x" for at in range(200))))

    assert is_allowed
    assert calls < 20_000
    assert [allows(name) for name in ("h7", "xx", "x", "h")] == [True, True, False, False]


def test_xml_element_count_is_bounded() -> None:
    """Two million elements would cost 2 s and 240 MiB. The largest valid documents still parse."""
    entry = b"<Object><Key>k</Key><VersionId>null</VersionId><ETag>e</ETag></Object>"
    assert len(parse_delete(b"<Delete>" + entry * 1000 + b"</Delete>").entries) == 1000
    part = (
        b"<Part><PartNumber>%d</PartNumber><ETag>e</ETag>"
        b"<ChecksumCRC32>AAAAAA==</ChecksumCRC32></Part>"
    )
    parts = b"".join(part % number for number in range(1, 10_001))
    complete = b"<CompleteMultipartUpload>%s</CompleteMultipartUpload>"
    assert len(parse_complete(complete % parts)) == 10_000

    with pytest.raises(MalformedXML):
        parse_delete(b"<Delete>" + entry + b"<a/>" * 30_000 + b"</Delete>")
    with pytest.raises(MalformedXML):
        parse_complete(complete % (part % 1 + b"<a/>" * 300_000))


@pytest.mark.parametrize(
    ("declaration", "filling"),
    [
        (b"", b"<a %s/>" % b" ".join(b'a%d = ""' % number for number in range(50))),
        (b'<?xml version="1.0" encoding="UTF-7"?>', b"+ADw-a/>" * 50),
    ],
    ids=["attributes", "another encoding"],
)
def test_xml_bound_covers_attributes_and_other_encodings(
    declaration: bytes, filling: bytes
) -> None:
    entry = b"<Object><Key>k</Key></Object>"
    with pytest.raises(MalformedXML):
        parse_delete(declaration + b"<Delete>" + entry + filling * 1000 + b"</Delete>")


def test_a_list_of_addresses_is_searched_once_for_all_keys() -> None:
    """DeleteObjects evaluates the policy for each key, which takes seconds with 500 networks."""
    networks = [f"10.0.{number}.0/24" for number in range(200)]
    (condition,) = parse_conditions({"IpAddress": {"aws:SourceIp": networks}})
    outside, inside = {"aws:sourceip": "10.1.0.1"}, {"aws:sourceip": "10.0.9.1"}

    _, first = with_calls(lambda: condition.holds(outside))
    _, again = with_calls(lambda: condition.holds(outside))

    assert again * 50 < first
    assert [condition.holds(one) for one in (inside, outside, inside)] == [True, False, True]


def test_long_computation_yields_to_the_event_loop() -> None:
    """For example, authorizing a DeleteObjects against 700 resources takes most of a second."""
    clock, steps = ManualClock(), list[str]()

    async def work(name: str) -> None:
        turns = TimeSlicer(clock)
        for _ in range(4):
            steps.append(name)
            clock.advance(0.003)
            await turns.yield_if_due()

    async def both() -> None:
        await asyncio.gather(work("a"), work("b"))

    asyncio.run(both())

    assert "".join(steps) == "aabbaabb"
