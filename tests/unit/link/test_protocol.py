"""The link's frames, with arbitrary splits of the stream and with malformed input."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sos.base.limits import LINK_FRAME_BYTES_MAX
from sos.base.names.roles import Role
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy
from sos.link import protocol as m
from sos.link.protocol import (
    FrameBuffer,
    MemberState,
    NodeState,
    ProtocolError,
    encode_frame,
)
from sos.net.tls_state import Certificates, TlsState


@given(st.lists(st.binary(max_size=300), max_size=8), st.lists(st.integers(1, 200), min_size=1))
def test_frames_survive_any_cut_of_the_stream(bodies: list[bytes], cuts: list[int]) -> None:
    """A stream socket can split anywhere, and the frames still arrive whole, once and in order."""
    stream = b"".join(encode_frame(m.Restore(b"key", body)) for body in bodies)
    buffer = FrameBuffer()
    frames: list[m.Message] = []

    position = step = 0
    while position < len(stream):
        size = cuts[step % len(cuts)]
        frames += buffer.feed(stream[position : position + size])
        position += size
        step += 1

    assert frames == [m.Restore(b"key", body) for body in bodies]


def test_a_length_over_the_cap_is_refused_before_its_body() -> None:
    """An announced length causes no allocation."""
    with pytest.raises(ProtocolError):
        FrameBuffer().feed((LINK_FRAME_BYTES_MAX + 1).to_bytes(4, "big"))


@pytest.mark.parametrize(
    "body", [b"", b"\xc1", b"\x01", b"\x90", b"\x91\xa1x", b"\xdd\xff\xff\xff\xff"]
)
def test_bytes_that_are_no_frame_are_refused(body: bytes) -> None:
    """The parser raises only its declared error, whatever the input."""
    with pytest.raises(ProtocolError):
        FrameBuffer().feed(len(body).to_bytes(4, "big") + body)


@pytest.mark.parametrize(
    "rows",
    [
        None,
        [[b"x" * 16, 0]],
        [[b"x" * 15, 0, b"c"]],
        [[b"x" * 16, -1, b"c"]],
        [[b"x" * 16, 0, b""]],
    ],
)
def test_operations_are_checked(rows: object) -> None:
    """The core accepts only well-formed operations."""
    with pytest.raises(ProtocolError):
        FrameBuffer().feed(encode_frame(m.Propose(rows)))


def test_state_round_trip() -> None:
    """A gateway decodes exactly the state that the core sent."""
    member = MemberState(
        node=NodeId("n1@0123456789abcdef"),
        address="a:1",
        blob_address="a:2",
        s3_address="a:3",
        is_reachable=True,
        role=Role.STORAGE,
    )
    state = NodeState(
        node=member.node,
        cluster_id=b"c" * 16,
        is_formed=True,
        generation=3,
        applied_index=7,
        leader=None,
        is_leader=False,
        members=(member,),
        write_quorum=2,
        is_disk_low=True,
        tls=TlsState(keys=(b"k",), certificates=Certificates(b"a", b"b", b"c")),
        policy=PlacementPolicy(replicas=3, nodes=(NodePlacement(name="n1", zone="a"),)),
    )

    assert FrameBuffer().feed(encode_frame(m.State(state))) == [m.State(state)]
