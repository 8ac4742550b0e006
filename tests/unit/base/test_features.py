"""Mixed releases: feature levels, and the versions of files, records, messages and handshakes.

The next release is simulated by a command of the next level that this release does not know.
"""

import asyncio
import json
import struct
import zlib
from collections.abc import Callable
from copy import replace
from pathlib import Path

import pytest

from sos.base import features
from sos.base.errors import EXIT_USAGE, FeatureNotEnabled, NewerFormat, OutcomeUnknown
from sos.base.features import (
    LEVEL_ACCESS_CONTROL,
    LEVEL_BASE,
    LEVEL_MULTIPART,
    LEVEL_PAGED_INLINE,
    LEVEL_UNKNOWN,
)
from sos.base.packing import pack, unpack
from sos.base.timing.slowdown import Slowdown
from sos.catalog.integrity.probe import probe
from sos.catalog.schema import keys
from sos.catalog.schema.codec import command_level, decode_command, encode_command, encode_entry
from sos.catalog.schema.command_registry import COMMAND_REGISTRY
from sos.catalog.schema.commands import CreateBucket, Operation, RaiseLevel
from sos.catalog.schema.model import Checksum, ChecksumAlgorithm, Member, NodeId
from sos.catalog.schema.records import encode_number_and_bytes, seal
from sos.catalog.store.catalog_store import CatalogStore, verify_snapshot
from sos.catalog.store.environment import DATA_FILE, begin, open_writer
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import DataDirectory, read_identity
from sos.cluster.membership.promotion import LeaderView, Wait, learners, next_step
from sos.cluster.peers import messages
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.cluster.peers.messages import InvalidMessage, NodeReport, UnknownKind
from sos.cluster.peers.state import PeerState
from sos.cluster.requests.proposer import Proposer
from sos.host.storage import atomic_file
from sos.link.pending import Operations
from sos.link.protocol import Answer, answer_of
from sos.peer.frames import FrameError
from sos.peer.plain.blob import Hello, NoCommonVersion, decode_hello, encode_hello
from sos.peer.plain.node_handshake import MESSAGE_BYTES, NONCE_BYTES, Handshake
from sos.peer.refusals import HandshakeFailed, RefusalCode
from sos.raft.log.format import (
    ProgressHint,
    SegmentHeader,
    StoredVote,
    encode_header,
    encode_progress,
    encode_vote,
    parse_header,
    parse_progress,
    parse_vote,
)
from sos.raft.member_list import MemberList
from sos.raft.messages import decode_members
from sos.raft.transport.boot_numbers import decode_boots, encode_boots
from tests.support.clock import ManualClock, ManualIds
from tests.support.fakes.consensus import FakeConsensus, FakeOrigin
from tests.support.faults.simdisk import SimDisk
from tests.support.samples.catalog import (
    COMMANDS,
    EIGHTH_COMMANDS,
    NINTH_COMMANDS,
    ROOT,
    SECOND_COMMANDS,
    SEVENTH_COMMANDS,
    THIRD_COMMANDS,
    Entry,
    Log,
    copy,
    create_bucket,
    formation,
    put,
)

N1, N2 = NodeId("n1@0000000000000001"), NodeId("n2@0000000000000002")
NEW = pack((99, 1, "bucket"))  # the command of the next release
THIS, NEXT = features.LEVEL, features.LEVEL + 1
INCARNATION = "ab" * 8


@pytest.fixture
def next_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this process act as the next release."""
    monkeypatch.setattr(features, "LEVEL", NEXT)
    monkeypatch.setitem(COMMAND_REGISTRY.levels, (99, 1), NEXT)

    def decode(fields: list[str]) -> CreateBucket:
        return CreateBucket(access_key=ROOT, bucket=fields[0], created_ms=1)

    monkeypatch.setitem(COMMAND_REGISTRY.decoders, (99, 1), decode)


# --- commands -------------------------------------------------------------------------------------
def _pinned_levels(samples):
    """Return the levels of the bytes that the samples' releases wrote."""
    pinned = json.loads((Path(__file__).parents[1] / "golden/catalog.json").read_text())["commands"]
    return {command_level(bytes.fromhex(pinned[name])) for name in samples}


def test_every_command_has_the_level_of_its_release() -> None:
    """A command without a level would enter the log of a cluster that cannot apply it."""
    found = {name: command_level(encode_command(command)) for name, command in COMMANDS.items()}
    assert found.pop("raise_level") == LEVEL_PAGED_INLINE
    assert found.pop("delete_bucket_3") == features.LEVEL_DEFERRED_CLEANUP
    assert set(found.values()) == {LEVEL_BASE}
    assert {command_level(encode_command(command)) for command in SECOND_COMMANDS.values()} == {
        LEVEL_MULTIPART
    }
    assert _pinned_levels(THIRD_COMMANDS) == {LEVEL_ACCESS_CONTROL}
    seventh = {command_level(encode_command(command)) for command in SEVENTH_COMMANDS.values()}
    assert seventh == {features.LEVEL_IDEMPOTENT_WRITES}
    assert _pinned_levels(EIGHTH_COMMANDS) == {features.LEVEL_QUOTAS}
    assert _pinned_levels(NINTH_COMMANDS) == {features.LEVEL_TRANSACTIONS}
    later = Checksum(algorithm=ChecksumAlgorithm.MD5, digest=bytes(16))
    for command in (put("k"), copy("a", "b")):
        changed = encode_command(replace(command, checksum=later))
        assert command_level(changed) == LEVEL_MULTIPART, (
            "the first release does not know this checksum"
        )
        assert decode_command(changed) == replace(command, checksum=later)
    assert max(COMMAND_REGISTRY.levels.values()) <= features.LEVEL
    assert command_level(NEW) == LEVEL_UNKNOWN
    assert command_level(pack((3, 9, *range(20)))) == LEVEL_UNKNOWN, "more than 15 fields"
    for garbage in (b"", b"\xc1", pack(5), pack([1]), pack(["a", 1]), b"\x9d\x03"):
        assert command_level(garbage) == LEVEL_BASE, (
            "no release calls this a command: refused in apply"
        )


@pytest.mark.parametrize("lowest", [1, 2, LEVEL_UNKNOWN - 1])
def test_a_leader_that_does_not_know_a_command_proposes_none(lowest: int) -> None:
    """The rejection is definite and precedes proposing. Other commands in the message proceed."""

    async def scenario() -> None:
        raft, origin = FakeConsensus(), FakeOrigin()
        proposer = Proposer(
            raft, clock=ManualClock(), slowdown=Slowdown(), supported_level=lambda: lowest
        )
        proposer.submit([(b"a" * 16, 1, NEW), (b"b" * 16, 1, b"other")], origin)
        await asyncio.sleep(0)
        assert origin.answers == {b"a" * 16: (Answer.NOT_YET, b"")}
        assert len(raft.entries) == 1
        assert proposer.level == LEVEL_BASE

    asyncio.run(scenario())


@pytest.mark.usefixtures("next_release")
def test_rejection_is_retryable_until_all_members_report_their_level() -> None:
    """A new cluster must not return 501 just because members have not reported their levels yet."""

    async def scenario() -> None:
        raft, origin, is_early = FakeConsensus(), FakeOrigin(), True
        proposer = Proposer(
            raft, clock=ManualClock(), slowdown=Slowdown(), is_level_uncertain=lambda: is_early
        )
        proposer.submit([(b"a" * 16, 1, NEW)], origin)
        is_early = False
        proposer.submit([(b"b" * 16, 1, NEW)], origin)
        assert origin.answers == {
            b"a" * 16: (Answer.NO_LEADER, b""),
            b"b" * 16: (Answer.NOT_YET, b""),
        }

    asyncio.run(scenario())


def test_retry_after_a_shutdown_does_not_read_the_closed_catalog():
    async def scenario():
        raft, origin = FakeConsensus(), FakeOrigin()
        proposer = Proposer(
            raft, clock=ManualClock(), slowdown=Slowdown(), applied_level=pytest.fail
        )
        proposer.close()
        proposer.submit([(b"a" * 16, 1, NEW)], origin)
        assert origin.answers == {b"a" * 16: (Answer.NO_LEADER, b"")}

    asyncio.run(scenario())


def test_after_a_recover_no_command_precedes_the_survivors_list() -> None:
    """The command would reuse the number of a lost one, so its gateway must retry."""

    async def scenario() -> None:
        raft, origin = FakeConsensus(), FakeOrigin()
        raft.is_recovering = True
        proposer = Proposer(raft, clock=ManualClock(), slowdown=Slowdown())
        proposer.submit([(b"a" * 16, 1, encode_command(put("k")))], origin)
        await asyncio.sleep(0)
        assert origin.answers == {b"a" * 16: (Answer.NO_LEADER, b"")}
        assert not raft.entries

    asyncio.run(scenario())


def test_only_a_raise_that_every_member_supports_may_exceed_the_level() -> None:
    async def scenario() -> None:
        raft, clock = FakeConsensus(), ManualClock()
        levels = {"applied": THIS - 1, "supported": THIS - 1}
        proposer = Proposer(
            raft,
            clock=clock,
            slowdown=Slowdown(),
            applied_level=lambda: levels["applied"],
            supported_level=lambda: levels["supported"],
        )
        raising = encode_command(RaiseLevel(level=THIS))
        feature = encode_command(replace(put("k"), is_form=True))

        def refusal(command: bytes) -> Answer | None:
            origin = FakeOrigin()
            proposer.submit([(b"a" * 16, 1, command)], origin)
            return next((answer for answer, _ in origin.answers.values()), None)

        assert refusal(raising) is refusal(feature) is Answer.NOT_YET
        levels["supported"] = THIS
        assert refusal(feature) is Answer.NOT_YET
        assert (proposer.waiting, proposer.level) == (0, LEVEL_BASE)

        assert refusal(raising) is None
        assert refusal(feature) is Answer.NO_LEADER, "a follower may have applied the raise first"
        assert (proposer.waiting, proposer.level) == (1, THIS)
        levels["applied"] = THIS
        assert refusal(feature) is None

    asyncio.run(scenario())


def test_lowest_level_follows_the_last_reports() -> None:
    """An absent member keeps its last reported level. A silent one has the catalog's level."""
    peers = PeerState(clock=ManualClock(), slowdown=Slowdown())
    assert peers.lowest_level([N1, N2], active=1) == 1
    for node, level in ((N1, 3), (N2, 2)):
        peers.take_report(node, _report(level), commit_index=1)
    assert peers.lowest_level([N1, N2], active=1) == 2
    peers.forget(N2)
    assert peers.lowest_level([N1, N2], active=1) == 2
    assert peers.lowest_level([N1], active=1) == 3, "no member any more"
    assert peers.lowest_level([N1, NodeId("n3@0000000000000003")], active=2) == 2
    peers.take_report(N2, _report(1), commit_index=1)
    assert peers.lowest_level([N1, N2], active=1) == 1, "it was taken back"


def test_unsupported_level_is_a_definite_rejection() -> None:
    """The command was definitely not applied, unless an earlier attempt may have been."""

    async def scenario() -> None:
        operations = Operations(clock=ManualClock(), slowdown=Slowdown(), session=b"s" * 8)
        first = operations.add(NEW, 1, 5.0, lambda: None)
        second = operations.add(NEW, 1, 5.0, lambda: None)
        ids = [row[0] for batch in operations.take_batches() for row in batch]
        assert operations.answer([(ids[1], Answer.UNKNOWN, b"")])
        operations.take_batches()
        operations.answer([(request_id, Answer.NOT_YET, b"") for request_id in ids])
        with pytest.raises(FeatureNotEnabled, match="sos cluster raise-level"):
            await first
        assert not second.done()
        operations.end_all()
        with pytest.raises(OutcomeUnknown):
            await second

    asyncio.run(scenario())
    assert answer_of(4) is Answer.NOT_YET
    assert answer_of(200) is Answer.UNKNOWN, "an answer of a later release says nothing for certain"


# --- the catalog ----------------------------------------------------------------------------------
def _entry(log: Log, command: bytes) -> Entry:
    operation = Operation(request_id=log.request_id(), first_index=1, command=command)
    return log.payload(encode_entry([operation]))


def test_a_catalog_keeps_its_level(
    tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A downgrade works until the first command of the new level, and then fails to start."""
    log = Log()
    store = CatalogStore.create(tmp_path / "catalog", formation())
    store.apply([_entry(log, encode_command(create_bucket("old")))])
    request.getfixturevalue("next_release")
    with store.view() as view:
        assert view.level() == 1
    store.apply([_entry(log, NEW)])
    with store.view() as view:
        assert view.level() == NEXT
        assert view.bucket("bucket") is not None
        assert view.scan_digest() == view.digests().record_sum
    store.copy_snapshot(tmp_path / "copy")
    store.close()
    probe(tmp_path / "catalog")

    monkeypatch.setattr(features, "LEVEL", THIS)
    for start in (
        lambda: probe(tmp_path / "catalog"),
        lambda: CatalogStore.open(tmp_path / "catalog"),
        lambda: verify_snapshot(tmp_path / "copy"),
    ):
        with pytest.raises(NewerFormat, match=rf"newer sos \(feature level {NEXT}\)") as refused:
            start()
        assert refused.value.exit_code == EXIT_USAGE


@pytest.mark.parametrize("payload", [None, b"\x07anything"])
def test_replica_stops_at_a_command_of_a_newer_level(tmp_path: Path, payload: bytes | None) -> None:
    """P22: an old node stops at such an entry, and its catalog stays at the entry before."""
    log = Log()
    store = CatalogStore.create(tmp_path / "catalog", formation())
    entry = _entry(log, NEW) if payload is None else log.payload(payload)
    with pytest.raises(NewerFormat, match="log entry 2 was made by a newer sos"):
        store.apply([entry])
    store.close()
    again = CatalogStore.open(tmp_path / "catalog")
    assert again.applied()[0] == 1
    again.close()


def test_a_list_of_a_newer_release_is_no_damage() -> None:
    """A member list with a newer version comes from a leader that this node cannot follow."""
    with pytest.raises(NewerFormat):
        decode_members(b"\x02" + pack((1, 4, 0, [], "more")))


def test_a_catalog_of_a_newer_format_is_left_alone(tmp_path: Path) -> None:
    """The node prints one line and exits with code 2. It does not report corruption."""
    CatalogStore.create(tmp_path / "catalog", formation()).close()
    environment = open_writer(tmp_path / "catalog" / "1")
    transaction = begin(environment, write=True)
    row = seal(keys.FORMAT_KEY, encode_number_and_bytes(2, b""))
    transaction.put(keys.FORMAT_KEY, row)
    transaction.commit()
    environment.close()
    before = (tmp_path / "catalog" / "1" / DATA_FILE).read_bytes()
    with pytest.raises(NewerFormat, match="the catalog was made by a newer sos"):
        probe(tmp_path / "catalog")
    assert (tmp_path / "catalog" / "1" / DATA_FILE).read_bytes() == before


# --- files ----------------------------------------------------------------------------------------
def _newer_json(data: bytes) -> bytes:
    """Return the same file with version 9 and a valid checksum."""
    document = json.loads(data.partition(b"\n")[0]) | {"version": 9}
    body = json.dumps(document, separators=(",", ":"), sort_keys=True).encode() + b"\n"
    return body + f"{zlib.crc32(body):08x}\n".encode()


def _newer_sector(data: bytes) -> bytes:
    """Return the same bytes with version 9 after the magic and a valid CRC at the end."""
    body = data[:8] + struct.pack("<I", 9) + data[12:-4]
    return body + struct.pack("<I", zlib.crc32(body))


HEADER = SegmentHeader(
    segment_id=1,
    first_index=1,
    allocated_bytes=4096,
    filled_bytes=512,
    base=False,
    incarnation=INCARNATION,
)
PROGRESS = ProgressHint(commit_index=1, segment_id=1, durable_offset=512)


@pytest.mark.parametrize(
    ("data", "parse"),
    [
        (_newer_json(encode_boots({N1: 3})), decode_boots),
        (_newer_sector(encode_header(HEADER)), parse_header),
        (
            _newer_sector(encode_vote(StoredVote(term=3, voted_for=None), INCARNATION)),
            lambda data: parse_vote(data, INCARNATION),
        ),
        (
            _newer_sector(encode_progress(PROGRESS, INCARNATION)),
            lambda data: parse_progress(data, INCARNATION),
        ),
    ],
    ids=["peers", "segment", "vote", "progress"],
)
def test_a_file_of_a_newer_release_is_no_damage(
    data: bytes, parse: Callable[[bytes], object]
) -> None:
    """The checksum distinguishes a newer version from a flipped bit in the version field."""
    with pytest.raises(NewerFormat, match=r"version 9.*use that version"):
        parse(data)
    flipped = data[:8] + bytes([data[8] ^ 1]) + data[9:]
    assert parse(flipped) is None


def test_a_directory_of_a_newer_release_is_left_alone() -> None:
    """The directory is not used, reinitialized or quarantined. The same holds for its note file."""
    disk = SimDisk()
    disk.mkdir("/n1")
    disk.fsync_directory("/")
    identity = DataDirectory.create(disk, "/n1", name="n1", ids=ManualIds()).identity
    quarantine.leave_note(
        disk, "/n1", quarantine.DamageNote(incarnation=identity.incarnation, why="test")
    )
    for name, read in (
        ("damaged", lambda: quarantine.read_note(disk, "/n1")),
        ("identity", lambda: read_identity(disk, "/n1")),
    ):
        data = atomic_file.read_file(disk, f"/n1/{name}")
        assert data is not None
        newer = _newer_json(data)
        atomic_file.write_file(disk, "/n1", name, newer)
        with pytest.raises(NewerFormat, match="version 9") as refused:
            read()
        assert refused.value.exit_code == EXIT_USAGE
    changes: tuple[Callable[[], object], ...] = (
        lambda: DataDirectory.load(disk, "/n1", name="n1"),
        lambda: DataDirectory.renew(
            disk, "/n1", name="n1", ids=ManualIds(), wall_ms=1, why="damage"
        ),
    )
    for change in changes:
        with pytest.raises(NewerFormat):
            change()
    assert atomic_file.read_file(disk, "/n1/identity") == newer
    assert not disk.exists("/n1/quarantine")


# --- messages -------------------------------------------------------------------------------------
def _report(level: int = LEVEL_BASE) -> NodeReport:
    return NodeReport(
        applied_index=1,
        digests=(),
        is_disk_low=False,
        is_fit=True,
        version="1",
        free_bytes=1,
        inventory_generation=1,
        level=level,
    )


def _join_candidate(level: int = LEVEL_BASE) -> JoinCandidate:
    return JoinCandidate(
        node=NodeId("c@0000000000000002"),
        address="c:9300",
        blob_address="c:9301",
        s3_address="c:9000",
        requests_promotion=True,
        version="0.0.9",
        level=level,
    )


def test_a_setting_of_any_length_is_not_passed_on() -> None:
    """Domains are forwarded to gateways, and one that overflows a frame would stop the core."""
    _, *fields = unpack(_report(2).encode())
    reported = {"--s3-domain": "a." * 200, "--s3-superset": "true"}
    assert messages.decode(pack([3, *fields, reported])).settings == {"--s3-superset": "true"}


def test_messages_of_another_release_are_understood() -> None:
    """In a rolling upgrade, extra fields and unknown kinds are ignored and missing fields
    default.
    """
    _, *fields = unpack(_report(2).encode())
    assert messages.decode(pack([3, *fields, "more", {}])) == _report(2)
    assert messages.decode(pack([3, *fields[:-1]])) == _report(LEVEL_BASE)
    with pytest.raises(InvalidMessage):
        messages.decode(pack([3, *fields[:-2]]))
    with pytest.raises(InvalidMessage):
        messages.decode(pack([3, *fields[:-1], "no level"]))

    _, *fields = unpack(messages.Join.of(_join_candidate(2)).encode())
    node = _join_candidate().node
    assert messages.decode(pack([8, *fields, "more"])).candidate(node) == _join_candidate(2)
    assert messages.decode(pack([8, *fields[:-1]])).candidate(node) == _join_candidate(LEVEL_BASE)

    members = [Member(node=N1, address="a:1"), Member(node=N2, address="b:1")]
    tag, rows = unpack(messages.Members.of(members).encode())
    longer = [[*row, "more"] for row in rows]
    assert messages.decode(pack([tag, longer, "more"])).members() == tuple(members)

    with pytest.raises(UnknownKind):
        messages.decode(pack([120, "of a later release"]))
    with pytest.raises(InvalidMessage) as garbage:
        messages.decode(pack("garbage"))
    assert not isinstance(garbage.value, UnknownKind)


def test_outdated_node_cannot_join() -> None:
    """The node could not start on the catalog. The reason names its version, and it gets no log."""
    old, new = _join_candidate(1), _join_candidate(2)
    listed = tuple(Member(node=f"{name}@{1:016x}", address=f"{name}:9300") for name in "ab")
    situation = LeaderView(
        leader=NodeId(listed[0].node),
        members=MemberList(members=listed),
        may_change=True,
        commit_index=9,
        connected=frozenset({old.node, *(NodeId(member.node) for member in listed)}),
        candidates={old.node: old},
        learners=frozenset({old.node}),
        match_index={old.node: 9},
        level=2,
    )
    step = next_step(situation)
    assert isinstance(step, Wait)
    assert "c runs sos 0.0.9" in step.reason
    assert learners(situation) == frozenset()
    wiped = replace(
        situation,
        members=MemberList(members=(*listed, Member(node=f"c@{1:016x}", address="c:9300"))),
    )
    step = next_step(wiped)
    assert isinstance(step, Wait)
    assert "c runs sos 0.0.9" in step.reason
    assert learners(wiped) == frozenset()
    upgraded = replace(situation, candidates={new.node: new})
    assert not isinstance(next_step(upgraded), Wait)
    assert learners(upgraded) == {new.node}


# --- handshakes -----------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("highest", "lowest", "is_common"),
    [(2, 1, True), (2, 2, True), (3, 2, True), (1, 1, False), (4, 3, False), (0, 0, False)],
)
def test_the_versions_of_the_node_protocol(highest: int, lowest: int, is_common: bool) -> None:
    """Both sides offer a range. Without an overlap, the refusal names both ranges."""
    acceptor = Handshake(dialing=False, key=b"key", nonce=b"a" * NONCE_BYTES)
    hello = bytearray(Handshake(dialing=True, key=b"key", nonce=b"d" * NONCE_BYTES).hello())
    hello[4:6] = highest, lowest
    if is_common:
        acceptor.take_hello(bytes(hello))
        return
    with pytest.raises(HandshakeFailed) as refused:
        acceptor.take_hello(bytes(hello))
    assert refused.value.code is RefusalCode.OTHER_VERSION
    theirs = f"{highest}" if lowest == highest else f"{lowest} to {highest}"
    assert f"speaks version {theirs} of the node protocol, this node version 2" in str(
        refused.value
    )


def test_unknown_refusal_code_is_still_a_refusal() -> None:
    """An unknown refusal code still ends the attempt with a readable message."""
    dialer = Handshake(dialing=True, key=b"key", nonce=b"d" * NONCE_BYTES)
    acceptor = Handshake(dialing=False, key=b"key", nonce=b"a" * NONCE_BYTES)
    acceptor.take_hello(dialer.hello())
    dialer.take_hello(acceptor.hello())
    body = struct.pack(">BBQ", 2, 250, 0).ljust(MESSAGE_BYTES - 32, b"\0")
    sealed = _sealed(acceptor, body)
    refusal = dialer.open(sealed)
    assert getattr(refusal, "code", None) is RefusalCode.NO_KNOWN_REASON


def _sealed(side: Handshake, body: bytes) -> bytes:
    seal_body: Callable[[bytes], bytes] = vars(Handshake)["_seal"].__get__(side)
    return seal_body(body)


@pytest.mark.parametrize(
    ("versions", "is_common"), [((1,), True), ((1, 1), True), ((3, 1), True), ((3, 2), False)]
)
def test_the_versions_of_the_blob_port(versions: tuple[int, ...], is_common: bool) -> None:
    """The blob port negotiates in the same way, and ignores extra fields."""
    hello = Hello(nonce=b"n" * 16, cluster_id=b"c" * 16, sender=N1, receiver=N2)
    highest, *lowest = versions
    data = pack([highest, b"n" * 16, b"c" * 16, N1, N2, *lowest, *(["more"] if lowest else [])])
    assert decode_hello(encode_hello(hello)) == hello
    if is_common:
        assert decode_hello(data) == hello
        return
    with pytest.raises(NoCommonVersion, match="2 to 3 over there, 1 to 1 here"):
        decode_hello(data)
    assert issubclass(NoCommonVersion, FrameError)
