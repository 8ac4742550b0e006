"""Fuzzed input on the S3 port: the server responds or closes, logs no error, and keeps serving."""

import contextlib
import random
from collections.abc import Iterator

import pytest

from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import Mode, RawClient

ROUNDS = 300
BUCKET = "garbage"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        with endpoint.client() as client:
            assert client.request("PUT", f"/{BUCKET}").status == 200
        yield endpoint


def valid_requests(client: RawClient) -> list[bytes]:
    body = bytes(range(256)) * 50
    parts = [
        client.build("PUT", f"/{BUCKET}/k", body=body),
        client.build("PUT", f"/{BUCKET}/k", body=body, mode=Mode.CHUNKED),
        client.build(
            "PUT", f"/{BUCKET}/k", body=body, mode=Mode.UNSIGNED_TRAILER, transfer_chunked=True
        ),
        client.build("GET", f"/{BUCKET}", query=[("list-type", "2"), ("prefix", "é")]),
        client.build("POST", f"/{BUCKET}", query=[("delete", "")], body=b"<Delete></Delete>"),
    ]
    return [head + sent for head, sent in parts]


def mutate(data: bytes, rng: random.Random) -> bytes:
    """Apply one random mutation: replace, truncate, repeat, insert or delete bytes."""
    at = rng.randrange(len(data))
    match rng.randrange(5):
        case 0:
            return data[:at] + bytes([rng.randrange(256)]) + data[at + 1 :]
        case 1:
            return data[:at]
        case 2:
            return data[:at] + data[at : at + rng.randrange(1, 50)] * 3 + data[at:]
        case 3:
            return data[:at] + rng.randbytes(rng.randrange(1, 100)) + data[at:]
        case _:
            return data[:at] + data[at + rng.randrange(1, 50) :]


def test_mutated_requests_get_a_response_or_a_closed_connection(
    endpoint: Endpoint, capfd: pytest.CaptureFixture[str]
) -> None:
    """No input makes the server crash, hang or flood its log."""
    rng = random.Random(4)
    with endpoint.client() as template:
        requests = valid_requests(template)

    for _ in range(ROUNDS):
        with endpoint.client() as client:
            client.send(mutate(rng.choice(requests), rng))
            client.end_sending()
            with contextlib.suppress(EOFError):
                answer = client.receive()
                assert answer.status in (100, 200, 204) or 400 <= answer.status <= 501, answer

    with endpoint.client() as client:
        assert client.request("GET", f"/{BUCKET}").status == 200
    assert capfd.readouterr().err == ""


def test_random_bytes(endpoint: Endpoint, capfd: pytest.CaptureFixture[str]) -> None:
    """Noise, such as TLS on the plain port, gets a 400, and the connection closes."""
    rng = random.Random(5)

    for _ in range(50):
        with endpoint.client() as client:
            client.send(rng.randbytes(rng.randrange(1, 2000)) + b"\r\n\r\n")
            answer = client.receive()
            assert (answer.status, answer.closes) == (400, True)

    assert capfd.readouterr().err == ""
