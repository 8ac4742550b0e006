"""Formation's messages, rules and record, and the reasons that it reports for waiting."""

from copy import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec import structs

from sos.base.errors import StartRefused
from sos.base.packing import pack
from sos.base.wire import encode
from sos.cluster.bootstrap import formation_rules as rules
from sos.cluster.bootstrap.formation_messages import (
    FormationReport,
    FormedNotice,
    Prepare,
    decode,
)
from sos.cluster.bootstrap.formation_record import (
    FormationConfig,
    agrees,
    check_seeds,
    config_mismatch,
    find_obstacle,
    make_record,
    member_nodes,
)
from sos.cluster.bootstrap.formation_rules import FormationState, Phase, Promise
from sos.config.parsers import Seed
from sos.net.address import parse_address
from sos.raft.messages import MessageRefused
from tests.support.clock import ManualIds

NAMES = ("n1", "n2", "n3")
SEEDS = tuple(
    Seed(name=name, address=parse_address(f"10.0.0.{at}:9300"))
    for at, name in enumerate(NAMES, start=1)
)
FOUNDER = FormationConfig(
    name="n1",
    seeds=SEEDS,
    blob_address="10.0.0.1:9301",
    s3_address="10.0.0.1:9000",
    region="us-east-1",
    root_access_key=None,
    root_secret_key=None,
)


def _node(name: str, incarnation: int = 0) -> str:
    return f"{name}@{incarnation:016x}"


NODES = tuple(map(_node, NAMES))
PROMISE = Promise(round_number=1, cluster_id=b"c" * 16, nodes=NODES)


def _empty(name: str, incarnation: int = 0) -> FormationState:
    return FormationState(node=_node(name, incarnation), phase=Phase.EMPTY)


def _prepared(name: str, promise: Promise = PROMISE) -> FormationState:
    return FormationState(node=_node(name), phase=Phase.PREPARED, promise=promise)


def _formed(name: str, promise: Promise = PROMISE) -> FormationState:
    return FormationState(node=_node(name), phase=Phase.FORMED, promise=promise)


def _report(state: FormationState, **changes: object) -> FormationReport:
    report = FormationReport(
        node=state.node,
        phase=state.phase,
        promise=state.promise,
        seeds=FOUNDER.seed_texts,
        blob_address="10.0.0.9:9301",
        s3_address="10.0.0.9:9000",
        root_keys=None,
    )
    return structs.replace(report, **changes)  # type: ignore[arg-type]


# --- messages -------------------------------------------------------------------------------------
MESSAGES = [
    _report(_empty("n2")),
    _report(_prepared("n2"), root_keys=b"r" * 32),
    _report(_formed("n3")),
    Prepare(round_number=7, record=b"record"),
    FormedNotice(record=b"record", epoch=3),
]


@pytest.mark.parametrize("message", MESSAGES)
def test_formation_messages_round_trip(message: FormationReport | Prepare | FormedNotice) -> None:
    """A peer decodes exactly what was sent."""
    assert decode(encode(message)) == message


NONSENSE = [
    [],
    [9],
    [1],
    [1, "n1", 0, None, [], "", "", None],
    [1, _node("n1"), 5, None, [], "", "", None],
    [1, _node("n1"), 1, None, [], "", "", None],
    [1, _node("n1"), 0, [1, b"c" * 16, []], [], "", "", None],
    [1, _node("n1"), 1, [1, b"short", []], [], "", "", None],
    [1, _node("n1"), 1, [-1, b"c" * 16, []], [], "", "", None],
    [1, _node("n1"), 1, [1, b"c" * 16], [], "", "", None],
    [1, _node("n1"), 0, None, ["x"] * 65, "", "", None],
    [1, _node("n1"), 0, None, [], "x" * 401, "", None],
    [1, _node("n1"), 0, None, [], "", "", b"short"],
    [2, True, b""],
    [2, 1, "text"],
    [3, b"x" * 300_000],
    {"kind": 1},
    None,
]


@pytest.mark.parametrize("fields", NONSENSE)
def test_malformed_formation_messages_are_refused(fields: object) -> None:
    """Wrong types, counts and sizes from an authenticated peer raise the declared error."""
    with pytest.raises(MessageRefused):
        decode(pack(fields))


@given(st.binary(max_size=200))
@example(b"\x98\x01" + b"\xc0" * 7)
def test_any_bytes_give_a_message_or_the_declared_error(data: bytes) -> None:
    """The parser raises only its declared error, whatever the input."""
    try:
        decode(data)
    except MessageRefused:
        return


# --- rules (test_formation_model.py searches all interleavings) -----------------------------------
def test_only_the_first_seed_proposes_once_all_are_connected() -> None:
    """A round needs the first seed as its proposer and every seed connected."""
    seen = {"n2": _empty("n2"), "n3": _empty("n3")}
    assert rules.round_to_propose(_empty("n1"), NAMES, seen) == 1
    assert rules.round_to_propose(_empty("n1"), NAMES, {"n2": _empty("n2")}) is None
    assert rules.round_to_propose(_empty("n1"), NAMES, seen | {"n3": _formed("n3")}) is None
    others = {"n1": _empty("n1"), "n3": _empty("n3")}
    assert rules.round_to_propose(_empty("n2"), NAMES, others) is None


def test_a_wiped_proposer_begins_above_what_the_others_promised() -> None:
    """Prepared nodes can move only to a higher round."""
    seen = {"n2": _prepared("n2"), "n3": _empty("n3")}
    assert rules.round_to_propose(_empty("n1", 5), NAMES, seen) == 2
    offer = Promise(round_number=2, cluster_id=b"d" * 16, nodes=(_node("n1", 5), *NODES[1:]))
    seen_by_2 = {"n1": _empty("n1", 5), "n3": _empty("n3")}
    assert rules.may_prepare(_prepared("n2"), NAMES, seen_by_2, _node("n1", 5), offer)


def test_a_promise_is_kept_while_its_incarnations_exist() -> None:
    """A prepared node changes its promise only if an incarnation in it is gone."""
    offer = structs.replace(PROMISE, round_number=2, cluster_id=b"d" * 16)
    seen = {"n1": _prepared("n1", offer), "n3": _empty("n3")}
    assert not rules.may_prepare(_prepared("n2"), NAMES, seen, NODES[0], offer)
    assert rules.may_prepare(_prepared("n2"), NAMES, seen, NODES[0], PROMISE)


def test_a_formed_peer_counts_as_one_that_promised() -> None:
    """A formed peer does not keep its round number, so the cluster id identifies its promise."""
    seen = {"n2": _formed("n2", structs.replace(PROMISE, round_number=0)), "n3": _prepared("n3")}
    assert rules.may_form(_prepared("n1"), seen)
    assert not rules.may_form(_prepared("n1"), {"n2": _prepared("n2")})
    other = structs.replace(PROMISE, cluster_id=b"d" * 16)
    assert not rules.may_form(_prepared("n1"), seen | {"n3": _prepared("n3", other)})


# --- configuration and record ---------------------------------------------------------------------
def _reports() -> dict[str, FormationReport]:
    return {name: _report(_empty(name)) for name in NAMES}


def test_the_record_lists_every_seed_and_generates_keys_once() -> None:
    """The proposer generates the root keys once."""
    record = make_record(FOUNDER, _reports(), ids=ManualIds(), created_ms=5)
    assert member_nodes(record) == NODES
    assert [member.address for member in record.members] == [str(seed.address) for seed in SEEDS]
    assert len(record.root_secret_key) >= 40
    assert len(record.cluster_id) == 16
    assert len(record.owner_id) == 64
    assert agrees(replace(FOUNDER, name="n2"), record)


def test_given_keys_are_used_and_others_not_agreed_to() -> None:
    """A node with configured root keys takes part only in a cluster with those keys."""
    given = replace(FOUNDER, root_access_key="root", root_secret_key="given-secret")
    record = make_record(given, _reports(), ids=ManualIds(), created_ms=5)
    assert (record.root_access_key, record.root_secret_key) == ("root", "given-secret")
    assert agrees(given, record)
    assert not agrees(replace(given, root_secret_key="another-one"), record)
    assert not agrees(replace(FOUNDER, seeds=SEEDS[::-1]), record)


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        (None, "10.0.0.2:9300: not reachable"),
        (_report(_empty("n2"), seeds=("n2=10.0.0.2:9300",)), "another seed list"),
        (_report(_empty("n2"), root_keys=b"r" * 32), "root keys"),
        (_report(_formed("n2")), "to join it"),
        (_report(_empty("n2")), None),
        (_report(_prepared("n2")), None),
    ],
    ids=["absent", "seeds", "root keys", "formed", "empty", "prepared"],
)
def test_formation_obstacles_are_reported(
    report: FormationReport | None, expected: str | None
) -> None:
    """An obstacle names the peer, its address and the reason."""
    obstacle = find_obstacle(FOUNDER, "n2", report, "not reachable")
    if expected is None:
        assert obstacle is None
    else:
        assert obstacle is not None
        assert "n2" in obstacle
        assert expected in obstacle


@pytest.mark.parametrize(
    "seeds",
    [SEEDS[1:], (*SEEDS, SEEDS[0]), (*SEEDS[:2], replace(SEEDS[2], address=SEEDS[0].address))],
    ids=["not named", "a name twice", "an address twice"],
)
def test_a_wrong_seed_list_is_refused(seeds: tuple[Seed, ...]) -> None:
    """The error is one line that names the problem."""
    with pytest.raises(StartRefused):
        check_seeds(replace(FOUNDER, seeds=seeds))


OTHER = Promise(round_number=0, cluster_id=b"d" * 16, nodes=tuple(_node(n, 9) for n in NAMES))


@pytest.mark.parametrize(
    ("own", "formed", "seen", "expected"),
    [
        (_empty("n3", 1), PROMISE, {}, True),
        (_empty("n9"), PROMISE, {}, True),
        (_formed("n3"), OTHER, {}, False),
        (_prepared("n3"), PROMISE, {}, False),
        (_prepared("n3"), OTHER, {}, False),
        (_prepared("n3"), OTHER, {"n1": _formed("n1", OTHER)}, False),
        (
            _prepared("n3"),
            OTHER,
            {"n1": FormationState(node=_node("n1", 9), phase=Phase.FORMED, promise=OTHER)},
            True,
        ),
        (_prepared("n3"), OTHER, {"n1": _empty("n1", 9), "n2": _formed("n2")}, False),
    ],
    ids=[
        *("wiped", "new", "formed", "named", "nobody gone", "alive", "dead round", "formed by it"),
    ],
)
def test_which_nodes_may_join_a_formed_cluster(
    own: FormationState, formed: Promise, seen: dict[str, FormationState], expected: bool
) -> None:
    """P10, P16: an empty node joins, and a prepared one only once its promise cannot be kept."""
    assert rules.may_join(own, formed, seen) is expected


def test_a_configuration_that_differs_from_the_cluster_is_refused() -> None:
    """Root keys or a region that differ from the cluster's fail the start with a remedy."""
    reports = {name: _report(_empty(name)) for name in NAMES}
    record = make_record(FOUNDER, reports, ids=ManualIds(), created_ms=1)
    assert config_mismatch(FOUNDER, record) is None
    keys = replace(FOUNDER, root_access_key="OTHER", root_secret_key="secret-of-somebody")
    region = replace(FOUNDER, region="eu-west-1")
    for founder, word in ((keys, "SOS_ROOT_ACCESS_KEY"), (region, "--region us-east-1")):
        trouble = config_mismatch(founder, record)
        assert trouble is not None
        assert word in trouble
