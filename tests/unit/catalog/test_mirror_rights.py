"""What a mirror stores about its source's rights, and when they count as outdated."""

from copy import replace

import pytest

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, MirrorRound, SourceState
from sos.mirror.present_rights import FetchFailure, age_difference
from sos.service.ingest.messages import decode, encode
from sos.service.mirror.messages import (
    GroupRights,
    RoleTrust,
    Rule,
    SessionRights,
    SignOnRights,
    TrusteeRights,
)
from tests.support.samples.mirrors import SOURCE

SEEN_MS = 10_000_000
STATE = SourceState(lineage=b"first", position=1, time_ms=1, seen_ms=SEEN_MS, revision=2)
MIRROR = MirrorRecord(bucket="bucket", mirror_id=2, source=SOURCE, created_ms=1, base=STATE)
ROUND = MirrorRound(round_id=9, state=STATE, is_full=False)


@pytest.mark.parametrize(
    ("fields", "age_s", "has_answered", "is_outdated"),
    [
        ({"contact_ms": SEEN_MS}, 86_400, False, False),
        ({"contact_ms": SEEN_MS + 300_000}, 86_400, False, False),
        ({"contact_ms": SEEN_MS + 300_001}, 86_400, False, True),
        ({"contact_ms": SEEN_MS - 3_600_000}, 1, False, True),  # The clock went back meanwhile.
        ({"contact_ms": SEEN_MS}, 300, True, False),
        ({"contact_ms": SEEN_MS}, 301, True, True),
        ({"contact_ms": SEEN_MS, "round": ROUND}, 86_400, False, False),
        ({"is_paused": True}, 1, False, True),
        ({"resumed_revision": 3}, 1, False, True),
        ({"resumed_revision": 2}, 1, False, False),
        # Below level 21, no contact is recorded.
        ({"finding": "source-unavailable"}, 86_400, False, False),
        ({"finding": "access-denied"}, 301, False, True),
        ({"round": ROUND}, 301, False, True),
        ({"round": ROUND}, 300, False, False),
    ],
)
def test_rights_are_outdated_if_the_source_had_time_to_change_them(
    fields, age_s, has_answered, is_outdated
):
    failure = FetchFailure("no route", has_answered)
    aspect, _, _ = age_difference(replace(MIRROR, **fields), failure, SEEN_MS + age_s * 1000)
    assert aspect == ("outdated_rights" if is_outdated else "uncompared_rights")


def test_rights_from_the_future_have_an_unknown_age():
    _, _, message = age_difference(MIRROR, FetchFailure("no route"), SEEN_MS - 60_000)
    assert "of unknown age" in message


def test_bytes_of_a_description_with_sessions_are_pinned():
    rules = (Rule(False, b"\x01", ("*",), False, ()),)
    sessions = SessionRights(
        issuers=(b"i",),
        sign_ons=(SignOnRights("id.example", "policy", (GroupRights("ops", rules, ("p",)),)),),
        has_all_groups=True,
        roles=(RoleTrust(b"r", (TrusteeRights(b"u", "u", (rules,)),)),),
    )
    data = bytes.fromhex(
        "dc0014a66275636b6574a0a00090c2c2c0c200c000909090909090c400c4469491c401699193aa69642e6578"
        "616d706c65a6706f6c6963799193a36f70739195c2c4010191a12ac29091a170c39192c401729193c40175a1"
        "75919195c2c4010191a12ac290"
    )
    assert BucketProtection(bucket="bucket", sessions=encode(sessions)).pack() == data
    assert decode(SessionRights, BucketProtection.unpack(data).sessions) == sessions
