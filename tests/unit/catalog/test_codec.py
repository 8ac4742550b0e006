"""The catalog's encodings match the golden bytes, round-trip, and decode totally."""

import json
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from sos.base.limits import RESYNC_BUNDLE_BLOBS
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.codec import (
    OPERATIONS_MAX,
    decode_command,
    decode_entry,
    decode_formation,
    decode_member_list,
    decode_members,
    decode_result,
    encode_command,
    encode_entry,
    encode_formation,
    encode_members,
    encode_result,
)
from sos.catalog.schema.command_registry import COMMAND_REGISTRY
from sos.catalog.schema.commands import (
    Command,
    Idempotent,
    Operation,
    ReportHolders,
)
from sos.catalog.schema.decoded_entry import decode_ahead, decode_operations
from sos.catalog.schema.model import Member, NodeId, RequestId
from sos.catalog.schema.results import Rejection
from tests.support.samples import encryption
from tests.support.samples.catalog import (
    NODES,
    RESULTS,
    blob_id,
    formation,
    inline_body,
    put,
)
from tests.support.samples.codec_cases import (
    ALL_COMMANDS,
)

GOLDEN: dict[str, dict[str, Any]] = json.loads(
    (Path(__file__).parents[1] / "golden" / "catalog.json").read_text()
)
OPERATION = Operation(request_id=RequestId(b"r" * 16), first_index=4, command=b"command")
# Old logs have these commands in a version that differed from the first only in its feature level.
SUPERSEDED = {
    *("deploy_policy", "hand_over_slash", "hand_over_website", "issuer_options", "key_with_space"),
    *("minio_notification_rule", "new_issuer", "notification_rule", "policy_on_groups"),
    *("policy_with_bindings", "policy_with_escape", "policy_with_notes", "put_bucket_setting_2"),
    *("slash_setting", "user_key_with_creator", "website_setting"),
}


@pytest.mark.parametrize("name", sorted(ALL_COMMANDS))
def test_command_bytes_are_pinned(name: str) -> None:
    """Every released version of a command stays readable and is written identically."""
    data = bytes.fromhex(GOLDEN["commands"][name])
    written = encode_command(ALL_COMMANDS[name])

    if name in SUPERSEDED:
        assert written[:2] + written[3:] == data[:2] + data[3:]  # All but the version.
    else:
        assert written == data
    assert decode_command(written) == decode_command(data) == ALL_COMMANDS[name]


@pytest.mark.parametrize("name", ["copy_from_window", "purge"])
def test_retried_restore_or_purge_keeps_its_level(name: str) -> None:
    once = Idempotent(fingerprint=bytes(32), now_ms=1, write=ALL_COMMANDS[name])

    assert COMMAND_REGISTRY.levels[tuple(unpack(encode_command(once))[:2])] == 16


def test_every_command_version_has_pinned_bytes() -> None:
    samples = (*ALL_COMMANDS.values(), *encryption.COMMANDS.values())
    pinned = {tuple(unpack(encode_command(sample))[:2]) for sample in samples}
    pinned |= {tuple(unpack(bytes.fromhex(GOLDEN["commands"][name]))[:2]) for name in SUPERSEDED}

    assert pinned == COMMAND_REGISTRY.levels.keys()


@pytest.mark.parametrize("level", GOLDEN["released_levels"])
def test_released_level_keeps_its_commands(level: str) -> None:
    """A released node could not apply a command that was added to its level afterwards."""
    declared = sorted(
        key for key, needed in COMMAND_REGISTRY.levels.items() if needed == int(level)
    )

    assert (
        " ".join(f"{tag}.{version}" for tag, version in declared)
        == GOLDEN["released_levels"][level]
    )


@pytest.mark.parametrize("name", sorted(RESULTS))
def test_result_bytes_are_pinned(name: str) -> None:
    """Stored results must stay readable across releases."""
    data = bytes.fromhex(GOLDEN["results"][name])

    assert encode_result(RESULTS[name]) == data
    assert decode_result(data) == RESULTS[name]


def test_entry_members_and_formation_bytes_are_pinned() -> None:
    """Log entries and the cluster's identity must stay readable across releases."""
    golden = GOLDEN["others"]
    members = formation().members

    assert encode_entry([OPERATION]).hex() == golden["entry"]
    assert decode_entry(bytes.fromhex(golden["entry"])) == [OPERATION]
    assert encode_members(members).hex() == golden["members"]
    assert decode_members(bytes.fromhex(golden["members"])) == members
    epoch = 1 << 32 | 7
    assert encode_members(members, epoch=epoch).hex() == golden["members_epoch"]
    assert decode_member_list(bytes.fromhex(golden["members_epoch"])) == (epoch, members)
    assert encode_formation(formation()).hex() == golden["formation"]
    assert decode_formation(bytes.fromhex(golden["formation"])) == formation()
    with_level = "94010316" + golden["formation"]
    assert encode_formation(replace(formation(), level=22)).hex() == with_level
    assert decode_formation(bytes.fromhex(with_level)) == replace(formation(), level=22)


def test_rejection_numbers_are_pinned() -> None:
    """Rejection numbers are stored, so they are never reused."""
    assert {rejection.name: rejection.value for rejection in Rejection} == GOLDEN["rejections"]


@pytest.mark.parametrize("name", sorted(ALL_COMMANDS))
def test_each_field_of_another_type_is_refused_with_the_declared_error(name: str) -> None:
    """Any content in a field yields a value or PackingError."""
    fields = unpack(encode_command(ALL_COMMANDS[name]))
    strange: list[object] = [
        None,
        True,
        -1,
        1 << 64 - 1,
        1.5,
        "",
        "x\x00y",
        b"",
        b"z" * 16,
        [],
        [[]],
        {},
    ]

    for position in range(len(fields)):
        for value in strange:
            changed = [*fields[:position], value, *fields[position + 1 :]]
            try:
                decode_command(pack(changed))
            except PackingError:
                continue


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        pack(1),
        pack([]),
        pack([1]),
        pack([99, 1]),
        pack([1, 99, "ROOT", "b", 1]),
        pack([1, 1, "ROOT", "b"]),
        pack([1, 1, "ROOT", "b", 1, 2]),
        pack([[], 1]),
        pack({"a": 1}),
        pack([7, 1, "no node", 1, [], []]),
        pack([7, 1, "n1@0000000000000001", 1, [b"short"], []]),
        pack([10, 1, "x" * 129]),
        pack([2, 1, "ROOT", "b" * 101]),
        pack([5, 1, "ROOT", "b", "", None]),
        pack([5, 1, "ROOT", "b", "k" * 1025, None]),
    ],
)
def test_hostile_commands_are_refused_with_the_declared_error(data: bytes) -> None:
    """Bytes that are no command, or would overflow a database key, raise only PackingError."""
    with pytest.raises(PackingError):
        decode_command(data)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x01",
        b"\x02" + pack([]),
        b"\x01" + pack(1),
        b"\x01" + pack([1]),
        b"\x01" + pack([[b"r" * 15, 1, b""]]),
        b"\x01" + pack([[b"r" * 16, -1, b""]]),
        b"\x01" + pack([[b"r" * 16, 1, "text"]]),
        b"\x01" + pack([None] * (OPERATIONS_MAX + 1)),
    ],
)
def test_hostile_entries_are_refused_with_the_declared_error(data: bytes) -> None:
    """A log entry from a damaged disk raises only PackingError."""
    with pytest.raises(PackingError):
        decode_entry(data)
    with pytest.raises(PackingError):
        decode_members(data)
    assert not data or decode_ahead(data) is None


def test_only_resync_reports_count_as_long() -> None:
    """A resync report gets its own commit, while client writes must share one."""

    def is_slow(*commands: Command) -> bool:
        entry = encode_entry([replace(OPERATION, command=encode_command(c)) for c in commands])
        return decode_operations(entry).is_slow_to_apply

    def report(count: int) -> ReportHolders:
        return ReportHolders(
            node=NODES[0], sequence=1, gained=tuple(map(blob_id, range(count))), lost=()
        )

    write = put("k" * 1000, inline_body(1))

    assert is_slow(write, report(RESYNC_BUNDLE_BLOBS))
    assert not is_slow(write, report(8))
    assert not is_slow(*ALL_COMMANDS.values())


def test_a_member_with_a_foreign_node_id_is_refused() -> None:
    """Node ids become database keys, so only name@incarnation is accepted."""
    members = [Member(node=NodeId("n1@x\x00"), address="", blob_address="", s3_address="")]

    with pytest.raises(PackingError):
        decode_members(encode_members(members))
