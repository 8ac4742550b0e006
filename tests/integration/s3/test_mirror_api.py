"""The source's side of a mirror over HTTP: rounds, pages, bodies, lineage and permissions."""

import base64
import hashlib
import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from sos.blob.ids import BlobIds
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.routing.registry import DECLARATIONS
from sos.service.mirror import bodies, pages
from sos.service.mirror.messages import Page, RangeDigest, Round
from tests.support.cluster.identity import allow, policy
from tests.support.s3.accounts import OWNED_BY_WRITERS, add_guest
from tests.support.s3.endpoint import ACCESS_KEY, serve
from tests.support.s3.identities import Identities
from tests.support.s3.mirror_source import RELEASE, Source, message
from tests.support.s3.routes import FORMS, plain, route_of
from tests.support.waiting import wait_until

MIRROR = "sos:MirrorBucket"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


@pytest.fixture
def ids(endpoint):
    with closing(Identities(endpoint)) as identities:
        yield identities


def user_with(ids, builtin):
    return ids.user(*json.loads(BUILTIN_POLICIES[builtin])["Statement"])


@pytest.fixture
def source(endpoint, ids):
    made = Source(endpoint, user_with(ids, "SOSMirrorAccess"))
    with made.owner, made.guest:
        made.write("k")
        assert made.round().changes is None
        yield made


# --- rounds ---------------------------------------------------------------------------------------
def test_pages_and_bodies_show_the_snapshot_despite_later_writes(source):
    base, large = source.last.snapshot, os.urandom(100_000)
    written = {" ": b"", "a&b=+": b"small", "large": large, "é" * 512: b"long"}
    for key, body in {**written, "brief": b""}.items():
        source.write(key, body)
    for key in ("k", "brief"):
        source.write(key, b"", "DELETE")
    first_page = source.round().changes
    for key in ("large", "later"):
        source.write(key)
    assert list(source.entries(limit=1)) == list(written)
    changes = source.entries(base=base, limit=1)
    assert tuple(changes.values()) == first_page.entries
    assert changes.pop("k").version is None
    assert {key: one.data for key, one in changes.items()} == written | {"large": None}
    assert {one.data for one in source.entries(bodies=0).values()} == {None}
    assert {key: source.body(key).body for key in written} == written
    assert source.body("large", start=70_000).body == large[70_000:]
    assert source.body("later").code == "NoSuchKey"


def test_page_ends_at_its_size_limit(source, monkeypatch):
    monkeypatch.setattr(pages, "_PAGE_BYTES", 1500)
    base = source.last.snapshot
    for key in "abc":
        source.write(key, bytes(1000))
    assert len(source.round().changes.entries) == 2
    assert list(source.entries(base=base)) == ["a", "b", "c"]


def test_copy_keeps_the_identity_of_its_body_and_equal_bytes_do_not(source):
    origin = source.entries()["k"].version.origin
    source.write("copy", b"", headers={"x-amz-copy-source": f"{source.name}/k"})
    source.write("k")
    copy, rewritten = source.round().changes.entries
    assert copy.version.origin == origin != rewritten.version.origin
    replacing = {"x-amz-copy-source": f"{source.name}/k", "x-amz-metadata-directive": "REPLACE"}
    source.write("k", b"", headers=replacing)
    (revised,) = source.round().changes.entries
    assert (revised.version.origin, revised.data) == (rewritten.version.origin, None)


def test_page_has_a_new_body_even_if_its_write_began_before_the_base(source, monkeypatch):
    monkeypatch.setattr(BlobIds, "of_inline_body", lambda *_: bytes(8) + os.urandom(8))
    source.write("new", bytes(2000))
    assert [one.data for one in source.round().changes.entries] == [bytes(2000)]


def test_digest_covers_one_range(source, monkeypatch):
    monkeypatch.setattr(bodies, "DIGEST_RANGE_BYTES", 30_000)
    data = os.urandom(50_000)
    source.write("k", data)
    source.round()
    for start in (0, 30_000, 50_000):
        answer = message(RangeDigest, source.ask("GET", "sos-mirror-digest", key="k", start=start))
        assert answer.sha256 == hashlib.sha256(data[start : start + 30_000]).digest()
    assert source.ask("GET", "sos-mirror-digest", key="k", start=50_001).code == "InvalidArgument"


def test_locks_and_settings_are_carried(source):
    enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    lock = b"<ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    for key, selector, body in (
        ("", "versioning", enabled),
        ("", "object-lock", b"<ObjectLockConfiguration>%s</ObjectLockConfiguration>" % lock),
        ("k", "legal-hold", b"<LegalHold><Status>ON</Status></LegalHold>"),
    ):
        md5 = base64.b64encode(hashlib.md5(body).digest()).decode()
        source.write(key, body, query=[(selector, "")], headers={"content-md5": md5})
    (entry,) = source.round().changes.entries
    assert entry.version.lock.legal_hold
    described = BucketProtection.unpack(source.last.description.protection)
    assert BucketSetting.OBJECT_LOCK in described.documents


def test_idle_mirror_holds_one_snapshot_and_writes_nothing(source, endpoint):
    source.write("new")
    number = source.round().snapshot
    source.round()
    applied = endpoint.store.applied()
    assert source.round(wait_s=1).snapshot == number
    assert source.snapshots() == [f"mirror-{number}"]
    assert endpoint.store.applied() == applied


@pytest.mark.parametrize("loses_right", [False, True])
def test_waiting_round_is_authorized_again_after_a_write(source, endpoint, loses_right):
    barriers = endpoint.link.barrier_count
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(source.ask, "POST", wait_s=20)
        wait_until(lambda: endpoint.link.barrier_count > barriers)
        if loses_right:
            source.set_policy({"Effect": "Deny", "Principal": "*", "Action": MIRROR})
        source.write("new")
    if loses_right:
        assert waiting.result().code == "AccessDenied"
    else:
        assert [one.key for one in message(Round, waiting.result()).changes.entries] == ["new"]


def test_lost_base_asks_for_a_full_comparison(source):
    assert source.ask(*RELEASE).status == 204
    assert source.snapshots() == []
    assert source.ask("GET").code == source.body("k").code == "NoSuchSnapshot"
    assert source.round().changes is None


def test_restored_target_with_a_new_id_compares_in_full(source):
    assert source.round(mirror="restored").changes is None
    assert len(source.snapshots()) == 2


def test_new_key_continues_from_the_base_and_cannot_delete_it(source, ids):
    (held,) = source.snapshots()
    source.write("", b"", query=[("sos-snapshots", ""), ("name", "mirror-1")])
    source.client = user_with(ids, "SOSMirrorAccess")
    assert source.ask("GET", mirror="other", base=0).code == "NoSuchSnapshot"
    assert source.round().changes == Page(entries=(), cursor=None)
    assert source.ask(*RELEASE).status == 204
    assert source.snapshots() == [held, "mirror-1"]


def test_source_that_does_not_continue_the_base_is_refused(source):
    """P35."""
    assert b"reinstalled" in source.ask("POST", lineage=f"0{source.last.lineage}").body
    source.write("k", b"", "DELETE")  # The log has passed the base, as some time after a rewind.
    assert b"gone back" in source.ask("POST", base=source.last.snapshot + 1).body
    source.write("", b"", "DELETE")
    assert source.ask("POST").code == "NoSuchBucket"
    source.write("", b"")
    assert source.ask("POST").code == source.body("k").code == "MirrorSourceChanged"
    assert source.snapshots() == []


@pytest.mark.parametrize("level", [0, 20])
def test_older_target_is_told_to_upgrade_and_keeps_its_base(source, level):
    held = source.snapshots()
    source.write("new")
    refused = source.ask("POST", x_level=level)
    assert refused.code == "InvalidRequest"
    assert b"before 0.9.0. Upgrade all of its nodes" in refused.body
    assert source.ask("GET", x_level=level).code == "NoSuchSnapshot"  # It then opens a new round.
    assert source.snapshots() == held
    assert [entry.key for entry in source.round().changes.entries] == ["new"]


def test_bad_arguments_are_refused(source):
    base = source.last.snapshot
    for response in (
        source.ask("POST", lineage=""),
        source.ask("POST", mirror="A/b"),
        source.ask("POST", wait_s=21),
        source.ask("POST", lease_s=86_401),
        source.ask("GET", base=base, cursor="zz"),
        source.ask("GET", base=base + 1),
        source.ask("POST", name="daily"),
        source.body("k", start=2),
    ):
        assert response.code == "InvalidArgument"
    assert source.body("").code == "NoSuchKey"


# --- permissions ----------------------------------------------------------------------------------
def test_no_other_policy_or_limited_key_may_mirror(source, ids):
    for name in BUILTIN_POLICIES:
        assert source.is_open_to(user_with(ids, name)) == (name == "SOSMirrorAccess")
    for client in (
        ids.user(allow(["*", "sos:*", "sos:Mirror*", "sos:ReadSnapshot"])),
        ids.user({"Effect": "Allow", "NotAction": "s3:PutObject", "Resource": "*"}),
        ids.user(allow(MIRROR, "arn:aws:s3:::other")),
        ids.session(ACCESS_KEY, policy=policy(allow("*"))),
        ids.client(ids.key(read_only=True)),
        ids.client(ids.key(objects_only=True)),
        ids.client(ids.key(prefixes=("k",))),
        ids.client(ids.key(buckets=("other",))),
        source.guest,
    ):
        assert not source.is_open_to(client)
    assert source.is_open_to(source.owner)


def test_public_bucket_cannot_be_mirrored_by_the_public(source):
    assert source.set("ownershipControls", OWNED_BY_WRITERS) == 200
    source.write("", b"", query=[("acl", "")], headers={"x-amz-acl": "public-read-write"})
    source.allow("*", Principal="*")
    assert not source.is_open_to(source.guest)
    assert {plain(source.guest, route).status for route in source.routes()} == {403}
    public = policy(allow(MIRROR, f"arn:aws:s3:::{source.name}", Principal="*"))
    assert source.set("policy", public.encode()) == 400
    source.allow(MIRROR)
    assert source.is_open_to(source.guest)


@pytest.mark.parametrize("action", ["s3:GetObject", "s3:GetObjectTagging", "s3:ListBucket"])
def test_mirror_is_no_way_around_a_deny(source, ids, action):
    arn = f"arn:aws:s3:::{source.name}"
    deny = allow(action, [arn, f"{arn}/private/*"], Effect="Deny")
    assert not source.is_open_to(ids.user(allow(MIRROR), deny))
    source.set_policy(deny | {"Principal": "*"})
    assert not source.is_open_to(source.owner)


def test_mirror_key_can_do_nothing_else(source, endpoint):
    applied, client = endpoint.store.applied(), source.client
    for each in DECLARATIONS:
        if "Mirror" not in each.label and each.label != "PostObject":
            response = FORMS["header"](client, route_of(each, source.name), client.credentials)
            assert response.status == 403 or b"<Code>AccessDenied<" in response.body, each.label
    assert endpoint.store.applied() == applied
