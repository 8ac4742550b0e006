"""The catalog's encodings match the golden bytes, round-trip, and decode totally."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from sos.base.limits import RESYNC_BUNDLE_BLOBS
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.buckets.website import (
    DeployWebsite,
    Pin,
    Redirect,
    RoutingRule,
    SetWebsite,
    Website,
    pack_website,
)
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
    has_long_report,
)
from sos.catalog.schema.commands import (
    COMMAND_REGISTRY,
    Command,
    Idempotent,
    Operation,
    PutBucketSetting,
    RaiseLevel,
    RecordConversion,
    RenewHold,
    ReportHolders,
    SetLifecycleProgress,
)
from sos.catalog.schema.feed.notifications import NotificationRule, pack_notifications
from sos.catalog.schema.fields import ORIGIN_BYTES
from sos.catalog.schema.mirroring.mirrors import SharedObject, StageChanges
from sos.catalog.schema.model import BucketSetting, Member, NodeId, RequestId, StoredHeaders
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.history import RepairMarks
from sos.catalog.schema.trusted_time import ClockJump, RecordTime, TrustedTime
from tests.support.samples.catalog import (
    COMMANDS,
    EIGHTH_COMMANDS,
    NINTH_COMMANDS,
    NODES,
    RESULTS,
    SECOND_COMMANDS,
    SEVENTH_COMMANDS,
    TENTH_COMMANDS,
    THIRD_COMMANDS,
    blob_id,
    formation,
    inline_body,
    put,
)
from tests.support.samples.erasure import ORPHAN_COMMANDS, SIXTEENTH_COMMANDS, THIRTEENTH_COMMANDS
from tests.support.samples.history import LEASE_COMMANDS, TASK_COMMANDS, TWELFTH_COMMANDS
from tests.support.samples.identities import ELEVENTH_COMMANDS
from tests.support.samples.mirrors import MIRROR_COMMANDS
from tests.unit.catalog import test_encryption

GOLDEN: dict[str, dict[str, Any]] = json.loads(
    (Path(__file__).parents[1] / "golden" / "catalog.json").read_text()
)
OPERATION = Operation(request_id=RequestId(b"r" * 16), first_index=4, command=b"command")


def _notify(**fields: str) -> Command:
    rule = NotificationRule(
        rule_id="id", webhook="hook", event_types=("s3:ObjectCreated:*",), prefix="p", **fields
    )
    return PutBucketSetting(
        access_key="KEY",
        bucket="bucket",
        setting=BucketSetting.NOTIFICATION,
        document=pack_notifications((rule,)),
    )


_RULE = RoutingRule(Redirect("host", "https", 302, key_prefix=""), "old/", 404)
_WEBSITE = Website("index", "error", "app", rules=(_RULE,), pin=Pin("v1", 7))
_DEPLOY_POLICY = '{"Statement":{"Effect":"Allow","Action":"sos:DeployWebsite","Resource":"*"}}'
_CHANGE = ELEVENTH_COMMANDS["change_identities"]
_PUT_WEBHOOK = NINTH_COMMANDS["put_webhook"]
ALL_COMMANDS = COMMANDS | SECOND_COMMANDS | THIRD_COMMANDS | SEVENTH_COMMANDS | EIGHTH_COMMANDS
ALL_COMMANDS |= NINTH_COMMANDS | TENTH_COMMANDS | ELEVENTH_COMMANDS | TWELFTH_COMMANDS
ALL_COMMANDS |= THIRTEENTH_COMMANDS | MIRROR_COMMANDS | LEASE_COMMANDS | TASK_COMMANDS
ALL_COMMANDS |= ORPHAN_COMMANDS | SIXTEENTH_COMMANDS
ALL_COMMANDS |= {
    "copy_from_window": replace(COMMANDS["copy"], reads_window=True),
    "purge": replace(ALL_COMMANDS["bypassing_delete_objects"], if_deleted=True),
    "set_website": SetWebsite(access_key="KEY", bucket="bucket", website=_WEBSITE, keeps_pin=True),
    "deploy_website": DeployWebsite(access_key="KEY", bucket="bucket", snapshot="v1"),
    "deploy_policy": replace(_CHANGE, keys=(replace(_CHANGE.keys[0], policy=_DEPLOY_POLICY),)),
    "website_setting": replace(
        _notify(), setting=BucketSetting.WEBSITE, document=pack_website(_WEBSITE)
    ),
    "slash_setting": replace(_notify(), setting=BucketSetting.LEADING_SLASH, document=b"Drop"),
    "raise_level_17": RaiseLevel(level=17),
    "raise_level_18": RaiseLevel(level=18),
    "raise_level_19": RaiseLevel(level=19),
    "raise_level_20": RaiseLevel(level=20),
    "raise_level_21": RaiseLevel(level=21),
    "set_lifecycle_progress": SetLifecycleProgress(
        bucket="bucket", progress=LifecycleProgress(rules_digest=b"d", day=5, after_key="k")
    ),
    "record_time": RecordTime(
        time=TrustedTime(trusted_ms=9, revision=2, jumps=(ClockJump(8, -7, 6),)), if_revision=1
    ),
    "repair_marks": RepairMarks(bucket_id=2, now_ms=9),
    "record_conversion": RecordConversion(bucket="bucket"),
    "key_with_creator": replace(ALL_COMMANDS["create_sealed_key"], creator="user ann"),
    "user_key_with_creator": replace(_CHANGE, keys=(replace(_CHANGE.keys[0], creator="root"),)),
    "narrow_hold": RenewHold(hold=b"h" * 16, snapshot_index=7),
    "raise_level_5": RaiseLevel(level=5),
    "report_holders_2": replace(COMMANDS["report_holders"], lists_lost_as_missing=True),
    "notification_rule": _notify(),
    "minio_notification_rule": _notify(minio_arn="arn:minio:sqs::hook:webhook"),
    "record_delivery_2": replace(NINTH_COMMANDS["record_delivery"], is_skip=True),
    "put_webhook_2": replace(
        _PUT_WEBHOOK, record=replace(_PUT_WEBHOOK.record, has_auth_token=True)
    ),
}
_REDIRECT = StoredHeaders(redirect_location="/new")
_PUT_REDIRECT = replace(put("k"), headers=_REDIRECT)
_SHARED = SharedObject(
    key="k", identity=bytes(ORIGIN_BYTES), modified_ms=1, etag="e", headers=_REDIRECT
)
ALL_COMMANDS |= {
    "redirect_put": _PUT_REDIRECT,
    "redirect_copy": replace(COMMANDS["copy"], redirect_location="/new"),
    "redirect_once": Idempotent(fingerprint=bytes(32), now_ms=1, write=_PUT_REDIRECT),
    "redirect_staged": StageChanges(bucket="bucket", round_id=1, shared=(_SHARED,)),
}


@pytest.mark.parametrize("name", sorted(ALL_COMMANDS))
def test_command_bytes_are_pinned(name: str) -> None:
    """Every released version of a command stays readable and is written identically."""
    data = bytes.fromhex(GOLDEN["commands"][name])

    assert encode_command(ALL_COMMANDS[name]) == data
    assert decode_command(data) == ALL_COMMANDS[name]


@pytest.mark.parametrize("name", ["copy_from_window", "purge"])
def test_retried_restore_or_purge_keeps_its_level(name: str) -> None:
    once = Idempotent(fingerprint=bytes(32), now_ms=1, write=ALL_COMMANDS[name])

    assert COMMAND_REGISTRY.levels[tuple(unpack(encode_command(once))[:2])] == 16


def test_every_command_version_has_pinned_bytes() -> None:
    samples = (*ALL_COMMANDS.values(), *test_encryption.COMMANDS.values())
    pinned = {tuple(unpack(encode_command(sample))[:2]) for sample in samples}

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
    assert not has_long_report(data)


def test_only_resync_reports_count_as_long() -> None:
    """A resync report gets its own commit, while client writes must share one."""

    def entry(*commands: Command) -> bytes:
        return encode_entry([replace(OPERATION, command=encode_command(c)) for c in commands])

    def report(count: int) -> ReportHolders:
        return ReportHolders(
            node=NODES[0], sequence=1, gained=tuple(map(blob_id, range(count))), lost=()
        )

    write = put("k" * 1000, inline_body(1))

    assert has_long_report(entry(write, report(RESYNC_BUNDLE_BLOBS)))
    assert not has_long_report(entry(write, report(8)))
    assert not has_long_report(entry(*ALL_COMMANDS.values()))


def test_a_member_with_a_foreign_node_id_is_refused() -> None:
    """Node ids become database keys, so only name@incarnation is accepted."""
    members = [Member(node=NodeId("n1@x\x00"), address="", blob_address="", s3_address="")]

    with pytest.raises(PackingError):
        decode_members(encode_members(members))
