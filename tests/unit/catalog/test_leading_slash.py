"""A bucket never has both the setting and a key or a Deny with a leading slash, in any order."""

import json
from copy import replace

import pytest

from sos.base.features import LEVEL_TEAMS, LEVEL_TRUSTED_TIME
from sos.catalog.schema.commands import (
    CreateUpload,
    DeleteEntry,
    DeleteObjects,
    PutBucketSetting,
    RaiseLevel,
    SetVersioning,
)
from sos.catalog.schema.model import BucketSetting, Versioning
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.identities import ChangeIdentities
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.snapshots.history import DeleteSnapshot
from sos.mirror.protection import plan_promotion
from tests.support.catalog.tasks import OWN, ROLLBACK, remove, sizes, snapshot
from tests.support.samples.catalog import PLAIN, delete, put, put_key, transact
from tests.support.samples.identities import USER
from tests.support.samples.mirrors import (
    ADOPT,
    PROMOTE,
    Target,
    copy_object,
    imported,
    packed,
    receive,
)
from tests.support.samples.uploads import NOW, open_catalog

SETTING = BucketSetting.LEADING_SLASH
ARN = "arn:aws:s3:::bucket"
STORED = Done(existed=False)


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as opened:
        yield opened


def configure(catalog, setting, document):
    epoch = catalog.bucket().access_epoch
    return catalog.do(
        PutBucketSetting(**OWN, setting=setting, document=document, access_epoch=epoch)
    )


def enable(catalog):
    return configure(catalog, SETTING, b"Drop")


@pytest.mark.parametrize("key", ["/a", "/" + "x" * 900], ids=["short", "long"])
def test_setting_is_refused_while_anything_holds_such_a_key(catalog, key):
    catalog.put(key, 1)
    assert enable(catalog) is Rejection.SLASH_IN_STORED_KEY
    snapshot(catalog, "old")
    remove(catalog, key)
    assert enable(catalog) is Rejection.SLASH_IN_STORED_KEY
    catalog.do(DeleteSnapshot(**OWN, name="old"))
    catalog.do(SetVersioning(**OWN, versioning=Versioning.ENABLED))
    marker = remove(catalog, key)
    assert enable(catalog) is Rejection.SLASH_IN_STORED_KEY
    remove(catalog, key, version=marker.version)
    for neighbour in (".", "0", "a//b"):
        catalog.put(neighbour, 1)
    assert enable(catalog) == STORED


def test_setting_is_refused_during_an_upload_of_such_a_key(catalog):
    catalog.create("/a")
    assert enable(catalog) is Rejection.SLASH_IN_STORED_KEY


def test_setting_waits_for_a_rollback(catalog):
    snapshot(catalog, "good")
    catalog.do(ROLLBACK)
    assert enable(catalog) is Rejection.BUCKET_SWITCHING


def test_write_that_began_before_the_setting_is_rejected(catalog):
    catalog.put("a", 1)
    enable(catalog)
    for command in (
        put("/a"),
        delete("/a"),
        replace(copy_object("bucket", "bucket"), key="/b"),
        transact(put_key("b"), put_key("/c")),
        imported("bucket", "/b", 9, None),
        DeleteObjects(**OWN, entries=(DeleteEntry(key="/a"),)),
        CreateUpload(**OWN, key="/a", random=bytes(8), initiated_ms=NOW, headers=PLAIN),
    ):
        assert catalog.do(command) is Rejection.SLASH_IN_KEY, command
    assert sizes(catalog) == {"a": 1}


@pytest.mark.parametrize(
    ("effect", "fields", "conflicts"),
    [
        ("Deny", {"Resource": [f"{ARN}/a", f"{ARN}//a"]}, True),
        ("Deny", {"Resource": f"{ARN}//${{aws:username}}/*"}, True),
        ("Allow", {"NotResource": f"{ARN}//a"}, True),
        ("Deny", {"Condition": {"StringLike": {"s3:prefix": "/a*"}}}, True),
        ("Deny", {"Condition": {"StringLike": {"s3:x-amz-copy-source": "bucket//a"}}}, True),
        ("Deny", {"Condition": {"StringNotLike": {"s3:prefix": ["", "/"]}}}, False),
        ("Deny", {"Resource": f"{ARN}/a//b"}, False),
        ("Allow", {"Resource": f"{ARN}//a"}, False),
    ],
)
def test_setting_and_such_a_deny_exclude_each_other(catalog, effect, fields, conflicts):
    policy = json.dumps({"Statement": {"Effect": effect, **fields}}).encode()
    enable(catalog)
    expected = Rejection.SLASH_IN_DENY if conflicts else STORED
    assert configure(catalog, BucketSetting.POLICY, policy) == expected
    configure(catalog, SETTING, None)
    configure(catalog, BucketSetting.POLICY, policy)
    assert enable(catalog) == expected


@pytest.mark.parametrize("level", [LEVEL_TEAMS, LEVEL_TRUSTED_TIME])
def test_deny_of_an_identity_lets_only_a_copy_take_the_setting(catalog, level):
    deny = {"Statement": {"Effect": "Deny", "Action": "s3:*", "Resource": f"{ARN}//a"}}
    owner = catalog.bucket().owner
    user = replace(USER, account=owner, groups=(), inline_policies=(("own", json.dumps(deny)),))
    catalog.do(RaiseLevel(level=level))
    catalog.do(ChangeIdentities(access_key=OWN["access_key"], identities=(user,)))
    assert enable(catalog) is Rejection.SLASH_IN_DENY

    def as_operator(document):
        signer = OWN | {"access_key": operator_id(owner)}
        return catalog.do(PutBucketSetting(**signer, setting=SETTING, document=document))

    if level < LEVEL_TRUSTED_TIME:  # A released log must give the same rows.
        assert as_operator(b"Drop") is Rejection.SLASH_IN_DENY
    else:
        assert as_operator(b"Drop") == STORED
        assert as_operator(None) is Rejection.SLASH_IN_DENY


def test_adopted_mirror_loses_the_setting_when_such_a_key_arrives(catalog):
    enable(catalog)
    catalog.do(ADOPT)
    Target(catalog).copy({"a": 1})
    assert catalog.bucket().drops_leading_slash
    Target(catalog).copy({"/a": 2})
    assert not catalog.bucket().drops_leading_slash
    assert sizes(catalog) == {"/a": 2, "a": 1}
    assert enable(catalog) is Rejection.BUCKET_IS_MIRROR


def test_promotion_omits_the_setting_if_it_would_hide_a_key(catalog):
    def plan():
        mirror = target.record
        with catalog.store.view() as view:
            return plan_promotion(view, mirror)

    catalog.do(ADOPT)
    target = Target(catalog)
    settings = receive(target, packed(settings=((SETTING.value, b"Drop"),))).settings
    target.copy({"a": 1}, settings=settings)
    early = plan().handover
    target.copy({"/a": 2}, settings=settings)
    assert catalog.do(replace(PROMOTE, handover=early)) is Rejection.ROUND_OUTDATED
    assert "leading_slash" in {difference.aspect for difference in plan().differences}
    assert catalog.do(replace(PROMOTE, handover=plan().handover)) == Done()
    assert not catalog.bucket().drops_leading_slash
