"""HTTP behaviour of the S3 port: framing, 100-continue, timeouts and closing."""

import gc
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from sos.base.limits import DRAIN_BYTES_MAX
from sos.s3.request_log import RequestRecord
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import Mode, RawClient
from tests.support.waiting import eventually

BUCKET = "connections"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        with endpoint.client() as client:
            assert client.request("PUT", f"/{BUCKET}").status == 200
            assert client.request("PUT", f"/{BUCKET}/there", body=b"0123456789").status == 200
        yield endpoint


@pytest.fixture
def client(endpoint: Endpoint) -> Iterator[RawClient]:
    with endpoint.client() as client:
        yield client


def test_continue_is_sent_only_after_the_early_checks_pass(client: RawClient) -> None:
    """100 follows all checks that need no body. A refusal comes at once and closes the connection.

    See RFC 9110, 10.1.1.
    """
    expect = {"expect": "100-continue"}
    head, body = client.build("PUT", f"/{BUCKET}/k", body=b"x" * 100_000, headers=expect)

    client.send(head)
    first = client.receive("PUT")
    client.send(body)
    second = client.receive("PUT")
    refused_head, _ = client.build("PUT", "/no-such-bucket-here/k", body=b"x", headers=expect)
    client.send(refused_head)
    refused = client.receive("PUT")

    assert first.status == 100
    assert second.status == 200
    assert (refused.status, refused.code, refused.closes) == (404, "NoSuchBucket", True)


def test_continue_comes_before_an_empty_body_too(client: RawClient) -> None:
    """The server either sends the 100 or closes the connection.

    The AWS CLI sends Expect even for an empty file. After a final response without a 100, it
    misreads the next response and waits for a minute.
    """
    expect = {"expect": "100-continue"}
    for _ in range(2):
        head, _ = client.build("PUT", f"/{BUCKET}/empty", headers=expect)
        client.send(head)
        assert [client.receive("PUT").status for _ in range(2)] == [100, 200]
    refused_head, _ = client.build("PUT", "/no-such-bucket-here/k", headers=expect)
    client.send(refused_head)
    refused = client.receive("PUT")
    assert (refused.status, refused.closes) == (404, True)


def test_client_that_does_not_wait_for_continue_keeps_its_connection(client: RawClient) -> None:
    """A body that has already arrived needs no 100 (RFC 9110, 10.1.1)."""
    head, body = client.build(
        "PUT", f"/{BUCKET}/k", body=b"x" * 10, headers={"expect": "100-continue"}
    )
    for _ in range(2):
        client.send(head + body)
        answers = [client.receive("PUT")]
        if answers[0].status == 100:
            answers.append(client.receive("PUT"))
        assert (answers[-1].status, answers[-1].closes) == (200, False)


def test_preconditions_are_checked_before_the_body(client: RawClient) -> None:
    """A write whose precondition already fails is refused before its body is read."""
    head, _ = client.build(
        "PUT",
        f"/{BUCKET}/there",
        body=b"x" * 100_000,
        headers={"expect": "100-continue", "if-none-match": "*"},
    )

    client.send(head)

    assert client.receive("PUT").status == 412


def test_pipelined_requests_are_answered_in_order(client: RawClient) -> None:
    """RFC 9112, 9.3.2 requires responses in the order of the requests."""
    parts = []
    for number in range(50):
        head, body = client.build("PUT", f"/{BUCKET}/p{number % 3}", body=b"%d" % number)
        parts.append(head + body)
        parts.append(client.build("GET", f"/{BUCKET}/p{number % 3}")[0])

    client.send(b"".join(parts))

    for number in range(50):
        assert client.receive("PUT").status == 200
        assert client.receive("GET").body == b"%d" % number


def test_a_request_may_arrive_byte_by_byte(client: RawClient) -> None:
    """TCP may split a stream at any byte."""
    head, body = client.build("PUT", f"/{BUCKET}/slow", body=b"slowly", mode=Mode.CHUNKED)

    for byte in head + body:
        client.send(bytes([byte]))

    assert client.receive("PUT").status == 200
    assert client.request("GET", f"/{BUCKET}/slow").body == b"slowly"


def test_a_refused_body_is_drained_and_the_connection_kept(client: RawClient) -> None:
    """The server reads and discards a small unread body, so the next request works."""
    refused = client.request("PUT", "/no-such-bucket-here/k", body=b"x" * (DRAIN_BYTES_MAX // 2))
    kept = client.connect()

    again = client.request("GET", f"/{BUCKET}/there")

    assert refused.status == 404
    assert again.status == 200
    assert client.connect() is kept


def test_a_large_refused_body_gets_its_answer_before_the_close(client: RawClient) -> None:
    """The client can read the error while it is still sending (RFC 9112, 9.6)."""
    body = b"x" * (8 * DRAIN_BYTES_MAX)
    head, _ = client.build("PUT", "/no-such-bucket-here/k", body=body)
    client.send(head + body[:100_000])

    refused = client.receive("PUT")

    assert (refused.status, refused.closes) == (404, True)


def test_disconnect_in_mid_body_leaves_nothing(
    endpoint: Endpoint, client: RawClient, capfd: pytest.CaptureFixture[str]
) -> None:
    """No object or temporary file remains, and no traceback is logged."""
    before = endpoint.blob_files()
    head, _ = client.build("PUT", f"/{BUCKET}/gone", body=b"x" * 5_000_000, mode=Mode.UNSIGNED)
    client.send(head + b"x" * 2_000_000)
    eventually(lambda: endpoint.blob_files() != before)

    client.close()

    eventually(lambda: endpoint.blob_files() == before)
    with endpoint.client() as other:
        assert other.request("HEAD", f"/{BUCKET}/gone").status == 404
    assert capfd.readouterr().err == ""


def test_a_silent_body_times_out(endpoint: Endpoint, client: RawClient) -> None:
    """A client that stops sending gets 400 RequestTimeout, and the connection closes."""
    head, _ = client.build("PUT", f"/{BUCKET}/silent", body=b"x" * 1000, mode=Mode.UNSIGNED)
    client.send(head + b"x" * 10)
    eventually(endpoint.waits_for_a_body)

    endpoint.expire_deadlines()
    answer = client.receive("PUT")

    assert (answer.status, answer.code, answer.closes) == (400, "RequestTimeout", True)


def test_a_slow_head_times_out(endpoint: Endpoint, client: RawClient) -> None:
    """An unfinished request head holds a connection for only ten seconds (slowloris)."""
    client.send(b"GET / HTTP/1.1\r\nHost: h\r\n")
    eventually(
        lambda: any(each.is_reading_head for each in endpoint.server.connections()),
    )

    endpoint.expire_deadlines()
    answer = client.receive()

    assert (answer.status, answer.code) == (400, "RequestTimeout")


def test_idle_connection_is_closed_without_a_response(
    endpoint: Endpoint, client: RawClient
) -> None:
    """The server sends no timeout error if no request has begun."""
    assert client.request("GET", f"/{BUCKET}/there").status == 200

    endpoint.expire_deadlines()

    assert client.is_closed_by_server()


def test_endless_heads_are_cut_off(client: RawClient) -> None:
    """Memory per connection is bounded before authentication."""
    client.send(b"GET / HTTP/1.1\r\nHost: h\r\n" + b"x-filler: " + b"f" * 200_000)

    answer = client.receive()

    assert (answer.status, answer.code) == (400, "RequestHeaderSectionTooLarge")
    assert answer.closes


def test_absolute_form_targets(client: RawClient) -> None:
    """``GET http://h/b/k`` is legal (RFC 9112, 3.2.2)."""
    path = f"/{BUCKET}/there"

    got = client.request("GET", path, target=f"http://{client.authority}{path}")

    assert got.body == b"0123456789"


def test_http_1_0_is_answered_and_closed(client: RawClient) -> None:
    """An HTTP/1.0 client gets its response, and then the connection closes."""
    head, _ = client.build("GET", f"/{BUCKET}/there")

    client.send(head.replace(b"HTTP/1.1", b"HTTP/1.0"))
    answer = client.receive()

    assert (answer.body, answer.closes) == (b"0123456789", True)


def test_a_client_that_stops_sending_still_reads_its_answer(client: RawClient) -> None:
    """Half-closed connections are served (RFC 9112, 9.6)."""
    head, _ = client.build("GET", f"/{BUCKET}/there")

    client.send(head)
    client.end_sending()

    assert client.receive().body == b"0123456789"
    assert client.is_closed_by_server()


def test_garbage_after_a_request_is_refused_separately(client: RawClient) -> None:
    """A HEAD has no body, so the following bytes are parsed as the next request and refused."""
    head, _ = client.build("HEAD", f"/{BUCKET}/there")

    client.send(head + b"\x16\x03\x01\x02\x00\r\n\r\n")

    assert client.receive("HEAD").status == 200
    assert client.receive().status == 400


def test_drain_finishes_running_requests(tmp_path: Path) -> None:
    """A drain answers running requests, closes idle connections and refuses new ones."""
    with serve(tmp_path) as endpoint, endpoint.client() as busy, endpoint.client() as idle:
        assert busy.request("PUT", f"/{BUCKET}").status == 200
        assert idle.request("HEAD", f"/{BUCKET}").status == 200
        head, body = busy.build("PUT", f"/{BUCKET}/k", body=b"x" * 1000, mode=Mode.UNSIGNED)
        busy.send(head + body[:10])
        eventually(endpoint.waits_for_a_body)

        closing = endpoint.start(endpoint.server.close(10.0))
        assert idle.is_closed_by_server()
        busy.send(body[10:])
        answer = busy.receive("PUT")
        closing.result(10)

        assert (answer.status, answer.closes) == (200, True)
        with pytest.raises(OSError, match="refused"):
            socket.create_connection((endpoint.host, endpoint.port))


def test_a_port_before_formation_answers_503(tmp_path: Path) -> None:
    """Until the cluster is formed, a request gets 503 with Retry-After and never hangs."""
    with serve(tmp_path, is_open=False) as endpoint, endpoint.client() as client:
        answer = client.request("GET", "/b/k")

        assert (answer.status, answer.code) == (503, "ServiceUnavailable")
        assert answer.header("retry-after") == "1"


def test_sts_client_can_retry_while_the_node_starts(tmp_path):
    with serve(tmp_path, is_open=False) as endpoint, endpoint.client() as client:
        assert client.request("POST", "/").status == 503


def test_finished_requests_are_freed_without_the_garbage_collector(client: RawClient) -> None:
    """A reference cycle per request would cost memory and collection time under load."""
    gc.collect()
    gc.disable()
    try:
        for _ in range(50):
            assert client.request("GET", f"/{BUCKET}/there").status == 200
            assert client.request("GET", f"/{BUCKET}/missing").status == 404
        kept = sum(type(item) is RequestRecord for item in gc.get_objects())
    finally:
        gc.enable()
    assert kept < 5
