"""Identities in the catalog: atomic changes, the index, fencing, and secrets under a master key."""

from contextlib import closing
from copy import replace

import pytest

from sos.catalog.integrity.audit import audit
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.commands import (
    AdoptMasterKey,
    CreateAccessKey,
    Idempotent,
    RevokeAccessKey,
    RotateRootKey,
    SetKeyLimits,
)
from sos.catalog.schema.results import Done, Rejection, Stored
from sos.catalog.schema.security.identities import IdentityKind
from sos.catalog.schema.security.identity_tables import (
    IDENTITIES,
    IDENTITY_INDEX,
    index_keys,
    secret_of,
)
from sos.catalog.schema.security.master_keys import plain_secret
from sos.catalog.schema.security.signers import revised_id
from tests.support.catalog.identities import Identities
from tests.support.catalog.integrity import audit_after as _audit
from tests.support.catalog.master_keys import BOTH, NEW, OLD, ONLY_NEW
from tests.support.samples.catalog import ROOT
from tests.support.samples.codec_cases import ALL_COMMANDS
from tests.support.samples.identities import (
    GROUP,
    KEY,
    POLICY,
    PROVIDER,
    RECORDS,
    ROLE,
    SEAL,
    USER,
    identity,
)

CHANGED, INVALID = Rejection.ACCESS_CHANGED, Rejection.INVALID_ACCESS_KEY
BOB = identity("bob")


@pytest.fixture
def catalog(tmp_path):
    harness = Identities(tmp_path / "catalog")
    with closing(harness.store):
        harness.change(*RECORDS)
        yield harness
        with harness.store.view() as view:
            audit(view.transaction, lambda *found: pytest.fail(str(found)), lambda _: None)


def users(reader, **options):
    return [user.name for user in reader.identities("", IdentityKind.USER, **options)]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ["Bea", "bob", "zoe"]),
        ({"limit": 2}, ["Bea", "bob"]),
        ({"after": "BEA", "limit": 1}, ["bob"]),
        ({"prefix": "B"}, ["Bea", "bob"]),
        ({"prefix": "bob"}, ["bob"]),
        ({"prefix": "b", "after": "c"}, []),
        ({"prefix": "x" * 600}, []),
    ],
)
def test_draft_lists_what_the_catalog_will_list(catalog, options, expected):
    catalog.change(BOB)
    with catalog.store.view() as view:
        draft = IdentityDraft(view)
        draft.put(identity("Bea"))
        draft.put(replace(USER, name="zoe"))
        assert users(draft, **options) == expected
        command = draft.command(ROOT)
    assert catalog.do(command) == Done()
    assert catalog.read(lambda reader: users(reader, **options)) == expected


def test_deleted_user_leaves_no_key_and_no_membership(catalog):
    assert catalog.read(lambda reader: reader.referrer_count("", GROUP.unique_id)) == 1
    catalog.change(identity("ann", unique_id="second"), deleted=[USER])
    assert catalog.read(lambda reader: reader.referrers("", GROUP.unique_id)) == []
    assert catalog.read(lambda reader: reader.access_key(KEY.access_key)) is None


@pytest.mark.parametrize(
    ("read", "other", "result"),
    [
        (lambda draft: draft.identity(USER.unique_id), replace(USER, path="/a/"), CHANGED),
        (lambda draft: draft.identity_named("", BOB.kind, "BOB"), BOB, CHANGED),
        (
            lambda draft: draft.referrers("", GROUP.unique_id),
            replace(BOB, groups=USER.groups),
            CHANGED,
        ),
        (lambda draft: draft.keys_of("", USER.unique_id), replace(KEY, access_key="B"), CHANGED),
        (None, identity("NEW"), CHANGED),
        (lambda draft: draft.identity(USER.unique_id), BOB, Done()),
        (lambda draft: users(draft, limit=1), BOB, Done()),
    ],
)
def test_change_conflicts_only_with_what_it_depends_on(catalog, read, other, result):
    command = catalog.draft(identity("new"), identity("next"), read=read)
    catalog.change(other)
    assert catalog.do(command) == result
    assert ("next" in catalog.read(users)) == (result == Done())


def test_standalone_key_cannot_be_replaced_or_deleted(catalog):
    root = replace(KEY, access_key=ROOT)
    for command in (catalog.draft(root), catalog.draft(deleted=[root])):
        assert catalog.do(command) is Rejection.ACCESS_KEY_EXISTS


def test_identity_id_is_not_a_key_id_in_any_release(catalog):
    assert catalog.do(RevokeAccessKey(access_key=catalog.signer())) is Rejection.UNKNOWN_COMMAND


@pytest.mark.parametrize(
    ("stored", "deleted", "result"),
    [
        ([replace(USER, groups=())], [], CHANGED),
        ([replace(ROLE, enabled=False)], [], CHANGED),
        ([replace(GROUP, attached_policies=())], [], CHANGED),
        ([replace(POLICY, last_version=2)], [], CHANGED),
        ([replace(KEY, policy="{}")], [], CHANGED),
        *(([], [record], CHANGED) for record in (ROLE, GROUP, POLICY, PROVIDER, SEAL)),
        ([replace(KEY, active=False)], [], INVALID),
        ([replace(KEY, secret_key="another")], [], INVALID),
        ([], [USER], INVALID),
    ],
)
def test_change_of_access_fences_a_write_in_flight(catalog, stored, deleted, result):
    signer = catalog.signer()
    assert isinstance(catalog.write_as(signer), Stored)
    catalog.change(*stored, deleted=deleted)
    assert catalog.write_as(signer, 2) is result, "P28: the write outlived its permission"


def test_key_that_is_created_again_does_not_adopt_writes_of_the_former(catalog):
    signer = catalog.signer()
    catalog.change(deleted=[KEY])
    catalog.change(KEY)
    assert catalog.write_as(signer) is INVALID
    assert isinstance(catalog.write_as(catalog.signer()), Stored)


def test_managed_key_cannot_write_without_naming_its_user(catalog):
    key = catalog.read(lambda reader: reader.access_key(KEY.access_key))
    assert catalog.write_as(key.access_key) is catalog.write_as(revised_id(key)) is CHANGED


@pytest.mark.parametrize("access_key", [KEY.access_key, ROOT, None])
def test_changes_of_other_users_do_not_fence_a_write(catalog, access_key):
    signer = catalog.signer(access_key)
    key = replace(KEY, access_key="BOB", user=BOB.unique_id)
    catalog.change(BOB, key, replace(POLICY, unique_id="other", name="other"))
    catalog.change(replace(BOB, groups=USER.groups, attached_policies=("other",)))
    catalog.change(deleted=[BOB])
    assert isinstance(catalog.write_as(signer), Stored)


def test_every_signed_command_is_fenced(catalog):
    signer = catalog.signer()
    catalog.change(replace(USER, groups=()))

    def signed(command):
        if isinstance(command, Idempotent):
            return replace(command, write=signed(command.write))
        fresh = {"access_key": signer, "bucket": "bucket", "access_epoch": 0, "seen": ()}
        return replace(command, **{k: v for k, v in fresh.items() if hasattr(command, k)})

    results = {
        name: catalog.do(signed(command))
        for name, command in ALL_COMMANDS.items()
        if hasattr(getattr(command, "write", command), "access_key")
        and not isinstance(
            command, CreateAccessKey | RevokeAccessKey | RotateRootKey | SetKeyLimits
        )
    }
    assert len(results) > 30
    assert results == dict.fromkeys(results, CHANGED)


def test_adoption_and_rotation_wrap_every_secret_and_fence_nothing(catalog):
    def secrets(reader):
        records = [reader.access_key(KEY.access_key), *reader.providers(), *reader.seals()]
        return [secret_of(record) for record in records]

    signer, before = catalog.signer(), catalog.read(secrets)
    catalog.change(replace(PROVIDER, unique_id="public", url="https://z.example", sign_in=None))
    catalog.do(AdoptMasterKey(key_id=OLD, replaces=""))
    catalog.finish()
    with catalog.store.view() as view:
        assert not any(b"hidden" in stored for _, stored in view.scan_rows(b"", b"\x00"))
    catalog.rotate()
    catalog.finish()
    after = [plain_secret(secret, ONLY_NEW) for secret in catalog.read(secrets) if secret]
    assert after == [secret.ciphertext for secret in before]
    assert isinstance(catalog.write_as(signer), Stored)


def test_new_secret_needs_the_current_master_key_but_an_unchanged_one_does_not(catalog):
    catalog.do(AdoptMasterKey(key_id=OLD, replaces=""))
    catalog.rotate()
    for secret in (SEAL.secret, BOTH.wrap(OLD, b"new")):
        assert catalog.do(catalog.draft(replace(SEAL, number=2, secret=secret))) is CHANGED
    catalog.change(replace(SEAL, number=2, secret=BOTH.wrap(NEW, b"new")))
    catalog.change(replace(PROVIDER, audiences=()))

    # This command carries the secret as it was before the pass.
    command = catalog.draft(PROVIDER)
    catalog.finish()
    assert catalog.do(command) is CHANGED


@pytest.mark.parametrize(
    ("row_key", "problem"),
    [
        (IDENTITIES.row_key(ROLE.unique_id), "belongs to no record"),
        (IDENTITIES.row_key(USER.unique_id), "a user that has no row"),
        (IDENTITY_INDEX.row_key(*index_keys(KEY)), "missing from the identity index"),
    ],
)
def test_audit_finds_a_missing_row(tmp_path, row_key, problem):
    harness = Identities(tmp_path / "catalog")
    with closing(harness.store):
        harness.change(*RECORDS)
    assert problem in _audit(tmp_path / "catalog" / "1", lambda rows: rows.delete(row_key))[0]
