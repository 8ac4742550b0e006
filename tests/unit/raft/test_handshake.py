"""The node handshake, the identity rules and the frames, without I/O."""

import os
from copy import replace

import pytest
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import structs

from sos.base.limits import FRAME_BYTES_MAX
from sos.peer.frames import FrameError
from sos.peer.handshake import Acceptance, Claim
from sos.peer.plain.node_frames import SealedFrameReader, SealedFrameWriter
from sos.peer.plain.node_handshake import (
    HELLO_BYTES,
    MESSAGE_BYTES,
    NONCE_BYTES,
    Handshake,
    SessionKeys,
)
from sos.peer.refusals import HandshakeFailed, Refusal, RefusalCode
from sos.raft.epochs import next_epoch
from sos.raft.transport.codec import CHANNEL_RAFT
from sos.raft.transport.identity_rules import KnownPeers, LiveLink, LocalIdentity, check_peer

KEY = b"key"
CLUSTER = b"c" * 16
WALL_MS = 1_760_000_000_000
EPOCH = next_epoch(0, ["n1", "n2"])


def _node(name: str, incarnation: int = 0) -> str:
    return f"{name}@{incarnation:016x}"


def _claim(name: str = "n2", **changes: object) -> Claim:
    claim = Claim(
        node=_node(name),
        boot=3,
        cluster_id=CLUSTER,
        epoch=EPOCH,
        session=b"s" * 8,
        wall_ms=WALL_MS,
        connection=7,
        wanted="n1",
    )
    return structs.replace(claim, **changes)  # type: ignore[arg-type]


def _sides(dialer_key: bytes = KEY, acceptor_key: bytes = KEY) -> tuple[Handshake, Handshake]:
    """Return a dialer and an acceptor that have exchanged hellos."""
    dialer = Handshake(dialing=True, key=dialer_key, nonce=b"d" * NONCE_BYTES)
    acceptor = Handshake(dialing=False, key=acceptor_key, nonce=b"a" * NONCE_BYTES)
    acceptor.take_hello(dialer.hello())
    dialer.take_hello(acceptor.hello())
    return dialer, acceptor


def _session() -> tuple[SessionKeys, SessionKeys]:
    dialer, acceptor = _sides()
    acceptor.open(dialer.claim(_claim()))
    dialer.open(acceptor.claim(_claim("n1", wanted="")))
    keys = dialer.session_keys(), acceptor.session_keys()
    assert acceptor.open(dialer.acceptance()) == Acceptance()
    return keys


def test_both_sides_learn_the_others_claim_and_share_keys() -> None:
    """The handshake binds the cluster id, name and incarnation. Each direction has its own key."""
    dialer, acceptor = _sides()
    sent, answered = _claim(), _claim("n1", wanted="", cluster_id=None)
    assert acceptor.open(dialer.claim(sent)) == sent
    assert dialer.open(acceptor.claim(answered)) == answered
    ours, theirs = dialer.session_keys(), acceptor.session_keys()
    assert (ours.send, ours.receive) == (theirs.receive, theirs.send)
    assert ours.send != ours.receive


def test_messages_have_one_size() -> None:
    """Only fixed-size messages are parsed before authentication."""
    dialer, _ = _sides()
    sizes = {
        len(dialer.claim(_claim())),
        len(dialer.refusal(Refusal(code=RefusalCode.SELF))),
        len(dialer.acceptance()),
    }
    assert sizes == {MESSAGE_BYTES}
    assert len(dialer.hello()) == HELLO_BYTES


def test_another_key_is_refused_on_both_sides() -> None:
    """Both sides report a key mismatch clearly."""
    dialer, acceptor = _sides(dialer_key=b"another")
    with pytest.raises(HandshakeFailed) as at_acceptor:
        acceptor.open(dialer.claim(_claim()))
    refusal = acceptor.refusal(Refusal(code=RefusalCode.OTHER_KEY))
    with pytest.raises(HandshakeFailed) as at_dialer:
        dialer.open(refusal)
    assert at_acceptor.value.code is at_dialer.value.code is RefusalCode.OTHER_KEY
    assert "SOS_CLUSTER_KEY" in str(at_dialer.value)


def test_a_refusal_arrives_with_its_detail() -> None:
    """A stale dialer learns the number that its next attempt must exceed."""
    dialer, acceptor = _sides()
    acceptor.open(dialer.claim(_claim()))
    refusal = Refusal(code=RefusalCode.STALE_CONNECTION, detail=9)
    assert dialer.open(acceptor.refusal(refusal)) == refusal


def test_a_replayed_claim_fails_under_a_fresh_nonce() -> None:
    """A third host cannot authenticate by replaying recorded traffic."""
    dialer, acceptor = _sides()
    recorded = dialer.claim(_claim())
    acceptor.open(recorded)
    later = Handshake(dialing=False, key=KEY, nonce=b"b" * NONCE_BYTES)
    later.take_hello(dialer.hello())
    with pytest.raises(HandshakeFailed):
        later.open(recorded)


def test_a_reflected_claim_proves_nothing() -> None:
    """Sending a node's own claim back to it does not prove the key."""
    dialer, acceptor = _sides()
    claim = dialer.claim(_claim())
    acceptor.open(claim)
    with pytest.raises(HandshakeFailed):
        dialer.open(claim)


@pytest.mark.parametrize("at", [0, 1, 20, 100, MESSAGE_BYTES - 1])
def test_a_changed_byte_is_noticed(at: int) -> None:
    """The MAC covers every byte of a claim."""
    dialer, acceptor = _sides()
    claim = bytearray(dialer.claim(_claim()))
    claim[at] ^= 1
    with pytest.raises(HandshakeFailed) as failure:
        acceptor.open(bytes(claim))
    assert failure.value.code is RefusalCode.OTHER_KEY


def test_other_protocols_and_versions_are_told_apart() -> None:
    """Other clients of the node port are refused with a clear reason."""
    acceptor = Handshake(dialing=False, key=KEY, nonce=b"a" * NONCE_BYTES)
    with pytest.raises(HandshakeFailed) as garbage:
        acceptor.take_hello(b"GET / HTTP/1.1\r\n".ljust(HELLO_BYTES, b"x"))
    hello = bytearray(acceptor.hello())
    hello[4] = hello[5] = 9
    with pytest.raises(HandshakeFailed) as version:
        acceptor.take_hello(bytes(hello))
    assert garbage.value.code is RefusalCode.NOT_A_NODE
    assert version.value.code is RefusalCode.OTHER_VERSION


LOCAL = LocalIdentity(node=_node("n1"), boot=1, cluster_id=CLUSTER, epoch=EPOCH)
SKEWED_MS = WALL_MS + 16 * 60 * 1000


def _verdict(
    claim: Claim,
    *,
    local: LocalIdentity = LOCAL,
    wanted: str | None = None,
    known: KnownPeers = KnownPeers(),  # noqa: B008  frozen
) -> RefusalCode | None:
    refusal = check_peer(local, b"own-sess", claim, wanted=wanted, wall_ms=WALL_MS, known=known)
    return refusal.code if refusal is not None else None


def _live(node: str, *, session: bytes = b"s" * 8, connection: int = 6) -> LiveLink:
    return LiveLink(node=node, boot=3, session=session, connection=connection)


UNFORMED = replace(LOCAL, cluster_id=None)
MANY = [_node(f"m{number}") for number in range(13)]
VERDICTS = [
    ("a peer of the cluster", _claim(), {}, None),
    ("an unknown incarnation (model S5)", _claim(node=_node("n9", 9)), {}, None),
    ("an unformed peer", _claim(cluster_id=None, epoch=0), {}, None),
    ("itself", _claim("n1", session=b"own-sess"), {}, RefusalCode.SELF),
    ("a copy of itself", _claim("n1"), {}, RefusalCode.DUPLICATE_IDENTITY),
    ("its own name", _claim(node=_node("n1", 5)), {}, RefusalCode.SAME_NAME),
    ("somebody else was dialed", _claim(), {"wanted": "n3"}, RefusalCode.OTHER_NAME),
    ("somebody else is wanted", _claim(wanted="n3"), {}, RefusalCode.OTHER_NAME),
    ("another cluster", _claim(cluster_id=b"d" * 16), {}, RefusalCode.OTHER_CLUSTER),
    ("an old epoch", _claim(epoch=0), {}, RefusalCode.OLD_EPOCH),
    (
        "who was left out of this epoch, and so removed",
        _claim(epoch=0),
        {"known": KnownPeers(removed=[_node("n2")])},
        RefusalCode.OLD_EPOCH,
    ),
    (
        "a new epoch of a member",
        _claim(epoch=next_epoch(EPOCH, ["whoever"])),
        {"known": KnownPeers(members=[_node("n1"), _node("n2")])},
        RefusalCode.NEW_EPOCH,
    ),
    (
        "a new epoch that a member began",
        _claim(node=_node("n9", 9), epoch=next_epoch(EPOCH, [_node("n2")])),
        {"known": KnownPeers(members=[_node("n1"), _node("n2")])},
        RefusalCode.NEW_EPOCH,
    ),
    (
        "a new epoch that no member began",
        _claim(node=_node("n9", 9), epoch=next_epoch(EPOCH, [_node("n2")])),
        {"known": KnownPeers(members=[_node("n1"), _node("n2", 5)])},
        RefusalCode.OTHER_EPOCH,
    ),
    (
        "a removed incarnation in a new epoch",
        _claim(epoch=next_epoch(EPOCH, [_node("n2")])),
        {"known": KnownPeers(members=[_node("n1")], removed=[_node("n2")])},
        RefusalCode.REMOVED,
    ),
    (
        "the same in a cluster whose survivors are too many to guess",
        _claim(epoch=next_epoch(EPOCH, [_node("n2")])),
        {"known": KnownPeers(members=MANY, removed=[_node("n2")])},
        RefusalCode.REMOVED,
    ),
    (
        "who joined a removed one there",
        _claim(node=_node("n9", 9), epoch=next_epoch(EPOCH, [_node("n2")])),
        {"known": KnownPeers(members=MANY, removed=[_node("n2")])},
        RefusalCode.OTHER_EPOCH,
    ),
    (
        "a member there",
        _claim(node=MANY[0], epoch=next_epoch(EPOCH, MANY[:5])),
        {"known": KnownPeers(members=MANY)},
        RefusalCode.NEW_EPOCH,
    ),
    (
        "a recovery with another list",
        _claim(epoch=next_epoch(0, ["n2"])),
        {},
        RefusalCode.OTHER_EPOCH,
    ),
    ("skew among formed nodes", _claim(wall_ms=SKEWED_MS), {}, None),
    (
        "skew of an unformed node",
        _claim(wall_ms=SKEWED_MS),
        {"local": UNFORMED},
        RefusalCode.CLOCK_SKEW,
    ),
    (
        "skew of an unformed peer",
        _claim(wall_ms=SKEWED_MS, cluster_id=None),
        {},
        RefusalCode.CLOCK_SKEW,
    ),
    (
        "a removed incarnation",
        _claim(),
        {"known": KnownPeers(removed=[_node("n2")])},
        RefusalCode.REMOVED,
    ),
    (
        "a lower boot number",
        _claim(),
        {"known": KnownPeers(boots={_node("n2"): 4})},
        RefusalCode.OLD_BOOT,
    ),
    ("a newer connection", _claim(), {"known": KnownPeers(live=[_live(_node("n2"))])}, None),
    (
        "an older connection",
        _claim(),
        {"known": KnownPeers(live=[_live(_node("n2"), connection=7)])},
        RefusalCode.STALE_CONNECTION,
    ),
    (
        "a restarted peer, whose old link a stalling node has not dropped",
        _claim(boot=4, session=b"t" * 8, connection=1),
        {"known": KnownPeers(live=[replace(_live(_node("n2")), is_silent=True)])},
        None,
    ),
    (
        "an image of a running peer, started",
        _claim(boot=4, session=b"t" * 8, connection=1),
        {"known": KnownPeers(live=[_live(_node("n2"))])},
        RefusalCode.DUPLICATE_IDENTITY,
    ),
    (
        "a second process of one identity",
        _claim(session=b"t" * 8),
        {"known": KnownPeers(live=[_live(_node("n2"))])},
        RefusalCode.DUPLICATE_IDENTITY,
    ),
    (
        "a second node of one name",
        _claim(node=_node("n2", 5)),
        {"known": KnownPeers(live=[_live(_node("n2"))])},
        RefusalCode.NAME_TAKEN,
    ),
    (
        "a replacement, while the silent connection of the old machine is still open",
        _claim(node=_node("n2", 5)),
        {"known": KnownPeers(live=[replace(_live(_node("n2")), is_silent=True)])},
        None,
    ),
    (
        "a member that takes its name back from a non-member",
        _claim(),
        {"known": KnownPeers(members=[_node("n2")], live=[_live(_node("n2", 5))])},
        None,
    ),
]


@pytest.mark.parametrize(
    ("claim", "circumstances", "expected"),
    [case[1:] for case in VERDICTS],
    ids=[case[0] for case in VERDICTS],
)
def test_verdicts(
    claim: Claim, circumstances: dict[str, object], expected: RefusalCode | None
) -> None:
    """Each identity rule refuses the right peers, and an unknown incarnation is accepted."""
    assert _verdict(claim, **circumstances) is expected  # type: ignore[arg-type]


def _feed(reader: SealedFrameReader, data: bytes, step: int) -> list[bytes]:
    frames = []
    for start in range(0, len(data), step):
        piece = data[start : start + step]
        while piece:
            space = reader.space()
            count = min(len(space), len(piece))
            space[:count] = piece[:count]
            reader.filled(count)
            piece = piece[count:]
            while (frame := reader.take()) is not None:
                assert reader.kind == CHANNEL_RAFT
                frames.append(frame)
    return frames


def _sealed(writer: SealedFrameWriter, payloads: list[bytes]) -> bytes:
    parts: list[bytes] = []
    size = sum(writer.append(parts, CHANNEL_RAFT, payload) for payload in payloads)
    data = b"".join(parts)
    assert len(data) == size
    return data


@pytest.mark.parametrize("step", [1, 7, 4096, 1 << 20])
def test_frames_arrive_whole_whatever_the_pieces(step: int) -> None:
    """Frames of every size survive, including sizes near the buffer thresholds."""
    dialer, acceptor = _session()
    sizes = [0, 1, 100, 16 * 1024 - 14, 16 * 1024, 70_000]
    if step > 7:
        sizes += [127 * 1024, 128 * 1024, 129 * 1024, 3 << 20, 5, 300_000, 300_000]
    payloads = [os.urandom(size) for size in sizes]
    data = _sealed(SealedFrameWriter(dialer.send), payloads)
    assert _feed(SealedFrameReader(acceptor.receive), data, step) == payloads


def test_a_frame_beyond_the_cap_is_refused_before_it_is_allocated() -> None:
    """P18: a length of 2 GiB closes the connection without an allocation."""
    _, acceptor = _session()
    with pytest.raises(FrameError, match="2147483648"):
        _feed(SealedFrameReader(acceptor.receive), (2**31).to_bytes(4, "big") + b"x" * 20, 24)


@pytest.mark.parametrize("change", ["flip", "repeat", "skip", "swap", "other direction"])
def test_an_out_of_sequence_frame_closes_the_connection(change: str) -> None:
    """Modified, repeated, lost, reordered and reflected frames are refused."""
    dialer, acceptor = _session()
    writer = SealedFrameWriter(dialer.send)
    first, second = _sealed(writer, [b"first"]), _sealed(writer, [b"second"])
    flipped = bytearray(first)
    flipped[14] ^= 1
    data = {
        "flip": bytes(flipped),
        "repeat": first + first,
        "skip": second,
        "swap": second + first,
        "other direction": _sealed(SealedFrameWriter(acceptor.send), [b"x"]),
    }[change]
    with pytest.raises(FrameError):
        _feed(SealedFrameReader(acceptor.receive), data, len(data))


def test_a_large_frame_does_not_keep_its_memory() -> None:
    """P18: memory use returns to its idle level after a large frame."""
    dialer, acceptor = _session()
    reader = SealedFrameReader(acceptor.receive)
    _feed(reader, _sealed(SealedFrameWriter(dialer.send), [bytes(4 << 20)]), 1 << 20)
    assert len(reader.space()) <= 128 * 1024


def test_no_bit_of_a_frame_is_outside_its_mac() -> None:
    """The MAC also covers length, counter and channel. A lengthened frame is padded with zeros."""
    key = bytes(32)
    frame = _sealed(SealedFrameWriter(key), [b"payload"])
    for bit in range(8 * len(frame)):
        flipped = (int.from_bytes(frame) ^ 1 << bit).to_bytes(len(frame))
        data = flipped.ljust(min(4 + int.from_bytes(flipped[:4]), FRAME_BYTES_MAX + 4), b"\0")
        is_of_length = bit >= 8 * (len(frame) - 4)
        with pytest.raises(FrameError, match=None if is_of_length else "wrong MAC"):
            _feed(SealedFrameReader(key), data, len(data))


def test_the_bytes_of_frames() -> None:
    """RFC 8439 2.8. The nonce includes the counter, because a repeated nonce reveals the MAC
    key.
    """
    key = bytes(range(32))
    headers = [bytes.fromhex(f"0000001d {counter:016x} 01") for counter in range(2)]
    tags = [ChaCha20Poly1305(key).encrypt(header[1:], b"", b"same") for header in headers]

    data = _sealed(SealedFrameWriter(key), [b"same", b"same"])

    assert data == b"".join([headers[0], b"same", tags[0], headers[1], b"same", tags[1]])
