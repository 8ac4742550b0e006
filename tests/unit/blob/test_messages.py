"""Frames and authentication proofs of the blob port."""

import pytest

from sos.base.limits import MIB
from sos.base.packing import pack
from sos.blob.rpc.messages import (
    HEAD_BYTES_MAX,
    OUTCOMES_MAX,
    AnswerHead,
    Frame,
    Outcome,
    RequestHead,
    Status,
    decode_answer,
    decode_end,
    decode_put,
    decode_request,
    decode_stored,
    encode_answer,
    encode_end,
    encode_request,
    encode_stored,
    length_max,
)
from sos.catalog.schema.model import NodeId
from sos.peer.frames import FrameError
from sos.peer.plain.blob import Hello, Proofs, Seal, decode_hello, encode_hello

HELLO = Hello(
    nonce=b"n" * 16,
    cluster_id=b"c" * 16,
    sender=NodeId("n1@0000000000000001"),
    receiver=NodeId("n2@0000000000000002"),
)


def test_heads_round_trip() -> None:
    """Request and response heads decode to what was encoded."""
    request = RequestHead(method="GET", target="/blob/00?start=0", has_body=False)
    answer = AnswerHead(
        status=Status.OK, text="t", size_bytes=5 << 30, crc64=2**64 - 1, has_body=True
    )
    assert decode_hello(encode_hello(HELLO)) == HELLO
    assert decode_request(encode_request(request)) == request
    assert decode_answer(encode_answer(answer)) == answer
    assert decode_end(encode_end(7, 2**64 - 1)) == (7, 2**64 - 1)


@pytest.mark.parametrize(
    "value",
    [
        None,
        [],
        [2, b"n" * 16, b"c" * 16, "a", "b"],
        [1, b"n" * 15, b"c" * 16, "a", "b"],
        [1, b"n" * 16, b"c" * 16, "a" * 65, "b"],
        [1, b"n" * 16, b"c" * 16, b"a", "b"],
        [1, "n" * 16, b"c" * 16, "a", "b", 1],
    ],
)
def test_malformed_hello(value: object) -> None:
    """Malformed input from an unauthenticated peer raises only FrameError."""
    with pytest.raises(FrameError):
        decode_hello(pack(value))


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x93\x01", b"\xdd\xff\xff\xff\xff", b"\x80" * 20])
def test_hostile_bytes(data: bytes) -> None:
    """Every decoder raises only FrameError for garbage and for decompression bombs."""
    for decode in (decode_hello, decode_request, decode_answer, decode_end):
        with pytest.raises(FrameError):
            decode(data)


@pytest.mark.parametrize(
    "value", [[201, "", 0, 0, False], [200, "", -1, 0, False], [200, "", 0, -1, False]]
)
def test_answers_out_of_range(value: object) -> None:
    """Out-of-range values are rejected even from an authenticated peer."""
    with pytest.raises(FrameError):
        decode_answer(pack(value))


def test_caps() -> None:
    """Only DATA frames may be long, and at most one block."""
    assert length_max(Frame.DATA) == MIB + 8
    assert all(length_max(kind) == HEAD_BYTES_MAX for kind in set(Frame) - {Frame.DATA, Frame.BLOB})
    assert length_max(Frame.BLOB) == length_max(Frame.DATA) + 1024


def test_proofs_bind_everything() -> None:
    """The proof covers key, cluster, both incarnations and both nonces, and differs per side."""
    hello = encode_hello(HELLO)
    base = Proofs(b"key", hello, b"s" * 16)
    others = [
        Proofs(b"kez", hello, b"s" * 16),
        Proofs(b"key", hello, b"t" * 16),
        Proofs(
            b"key",
            encode_hello(
                Hello(
                    nonce=HELLO.nonce,
                    cluster_id=HELLO.cluster_id,
                    sender=NodeId("n1@0000000000000009"),
                    receiver=HELLO.receiver,
                )
            ),
            b"s" * 16,
        ),
    ]
    assert base.server() != base.client()
    for other in others:
        assert other.client() != base.client()
        assert other.server() != base.server()


def test_seal_binds_order() -> None:
    """A recorded frame is rejected at another position, as another type, or in reverse
    direction.
    """
    proofs = Proofs(b"key", encode_hello(HELLO), b"s" * 16)
    sender = proofs.client_seal()
    first = sender.wrap(Frame.REQUEST, b"content")
    second = sender.wrap(Frame.REQUEST, b"content")

    receiver = proofs.client_seal()
    assert receiver.unwrap(Frame.REQUEST, first) == b"content"
    assert first != second
    with pytest.raises(FrameError):
        receiver.unwrap(Frame.REQUEST, first)
    with pytest.raises(FrameError):
        proofs.client_seal().unwrap(Frame.END, first)
    with pytest.raises(FrameError):
        proofs.server_seal().unwrap(Frame.REQUEST, first)


def test_seal_is_over_the_content() -> None:
    """A changed byte or a truncated MAC is rejected."""
    good = Seal(b"k").wrap(Frame.REQUEST, b"content")
    for bad in (good[:-1] + b"x", b"", good[:15], bytes(16) + b"content"):
        with pytest.raises(FrameError):
            Seal(b"k").unwrap(Frame.REQUEST, bad)


def test_longest_outcomes_fit_in_a_frame_with_its_mac() -> None:
    encoded = encode_stored([Outcome(2**63, Status.FAILED, "\U0001f600" * 999)] * OUTCOMES_MAX)

    assert len(encoded) + 16 <= length_max(Frame.STORED)
    assert len(decode_stored(encoded)) == OUTCOMES_MAX


@pytest.mark.parametrize("decode", [decode_put, decode_stored])
@pytest.mark.parametrize("fields", [7, [1, b"id", 0], [1, bytes(16), -1], [[1, 201, ""]], [[1]]])
def test_malformed_frames_of_a_put_channel(decode, fields) -> None:
    with pytest.raises(FrameError):
        decode(pack(fields))
