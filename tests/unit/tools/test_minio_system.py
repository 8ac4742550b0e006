"""What cannot be understood in a MinIO volume's settings and identities grants nothing."""

import asyncio
from collections import defaultdict
from unittest.mock import Mock

import pytest

from sos.base.errors import SosError
from sos.tools.movers.importer.minio.minio_iam import read_identities
from sos.tools.movers.importer.minio.minio_identities import IdentityImport
from sos.tools.movers.importer.minio.minio_system import bucket_documents, server_settings
from sos.tools.movers.importer.report import IdentityCounts
from tests.support.samples.minio_system import (
    ANN,
    DAMAGED,
    EVERYONE,
    FILES,
    OF_ANN,
    account,
    bucket,
    config,
    system,
)

USER_ANN = "iam/users/ann/identity.json"
TEAM = "iam/groups/team/members.json"
BEFORE, BOUNDARY, AFTER = (f"2026-10-0{day}T00:00:00.123456789Z" for day in (1, 2, 3))
NO_HISTORY = dict.fromkeys(("revokedBefore", "expiresAt"), "0001-01-01T00:00:00Z")
DELETED = {"version": 1, "deleted": True, "updatedAt": BOUNDARY, "revokedBefore": BOUNDARY}
RECREATED = {"updatedAt": AFTER, "revokedBefore": BOUNDARY}
NEW_ANN = {USER_ANN: FILES[USER_ANN] | RECREATED}


def run_import(changes):
    """Return the keys that the import creates, and the text of its report."""
    created, notes, losses = import_files(changes)
    return set(created), "\n".join([*notes, *losses])


def import_files(changes):
    """Return the arguments of each key that the import creates, its notes, and its losses."""
    created = {}
    notes = []
    losses = []

    async def admin(_operation, body):
        (step,) = body.actions
        if step.sealed_arguments:
            name = step.arguments.get("AccessKeyId") or step.arguments["UserName"]
            created[name] = step.arguments
        return Mock(results=[{"IsNew": True, "Users": [], "AccessKeyMetadata": []}])

    report = Mock(notes=notes, identities=defaultdict(IdentityCounts))
    report.add = lambda problem: losses.append(problem.message)
    export = read_identities(system(FILES | changes))
    job = Mock(admin=admin, options=Mock(dry_run=False, replace=()))
    run = IdentityImport(job, export, report, source_key="root", root_secret="secret")
    asyncio.run(run.run())
    return created, notes, losses


@pytest.mark.parametrize(
    ("path", "content", "lost"),
    [
        ("iam/sts/session/identity.json", DAMAGED, set()),
        ("iam/users/ann/identity.json", b"", ANN),
        ("iam/users/ann/identity.json", account(), ANN),
        ("iam/policydb/users/ann.json", DAMAGED, ANN),
        ("iam/policydb/groups/team.json", None, ANN),
        ("iam/policies/readwrite/policy.json", DAMAGED, ANN),
        ("iam/policies/readwrite/policy.json", {"Version": 2, "Policy": {}}, ANN),
        ("iam/policies/readwrite/policy.json", {"Statement": [], "Policy": {}}, ANN),
        ("iam/groups/other/members.json", DAMAGED, {*ANN, "bob"}),
        ("iam/bans/ann.json", {}, EVERYONE),
        ("iam/format.json", {"version": 2}, EVERYONE),
        ("config.json", DAMAGED, EVERYONE),
        ("config.json", config("policy_plugin", "url", "http://policy.test"), EVERYONE),
        ("config.json", config("api", "root_access", "off"), {"of-root"}),
        (OF_ANN, account("gone"), {"of-ann"}),
        (OF_ANN, account(sessionToken=""), {"of-ann"}),
        (OF_ANN, account(parentUser="root"), {"of-ann"}),
        (OF_ANN, account(groups=["other"]), {"of-ann"}),
        (OF_ANN, account(sourceAddress="10.0.0.1"), {"of-ann"}),
        (OF_ANN, account(expiration="2020-01-01T00:00:00Z"), {"of-ann"}),
        (OF_ANN, account(claims={"ldapUser": "ann"}), {"of-ann"}),
        (OF_ANN, account(claims={"scope": "read"}), {"of-ann"}),
        (OF_ANN, account(claims={"exp": 1e30}), {"of-ann"}),
        (OF_ANN, account(claims={"sessionPolicy": 1}), {"of-ann"}),
        (OF_ANN, account(claims={"sa-policy": "embedded-policy"}), {"of-ann"}),
    ],
)
def test_keys_that_a_file_could_restrict_are_left_out_and_named(path, content, lost):
    keys, report = run_import({path: content})
    assert keys == EVERYONE - lost
    assert all(repr(name) in report for name in lost)
    assert "the-secret" not in report


def test_silos_files_without_a_history_are_minios():
    changes = {path: content | NO_HISTORY for path, content in FILES.items()}
    changes[TEAM] |= {"memberGrants": {"ann": BEFORE}}
    changes["iam/policies/own/policy.json"] = {"Version": 1, "Policy": {}, **NO_HISTORY}
    assert import_files(changes) == import_files({})


def token(boundary):
    return {OF_ANN: account(claims={"siloParentRevocation": boundary})}


def granted(time, **fields):
    return {TEAM: FILES[TEAM] | {"memberGrants": {"ann": time}} | fields}


def attached(time, **fields):
    return {"iam/policydb/users/ann.json": {"policy": "readonly", "updatedAt": time, **fields}}


@pytest.mark.parametrize(
    ("changes", "ended", "rights"),
    [
        ({USER_ANN: DELETED} | attached(BEFORE), ANN, None),
        ({USER_ANN: FILES[USER_ANN] | {"Deleted": True}}, ANN, None),
        ({OF_ANN: DELETED | {"credentials": {"accessKey": ""}}}, {"of-ann"}, ["team"]),
        ({"iam/users/root/identity.json": DELETED}, {"of-root"}, ["team"]),
        ({TEAM: DELETED}, set(), []),
        (attached(AFTER, deleted=True), set(), ["team"]),
        ({"iam/policies/old/policy.json": {"Policy": {}, "Deleted": True}}, set(), ["team"]),
        ({"iam/policydb/sts-users/ann.json": DELETED | {"expiresAt": AFTER}}, set(), ["team"]),
        (NEW_ANN, {"of-ann"}, []),
        (NEW_ANN | token(BEFORE) | granted(BEFORE, updatedAt=AFTER), {"of-ann"}, []),
        (NEW_ANN | token(BOUNDARY) | granted(AFTER) | attached(AFTER), set(), ["team", "readonly"]),
        (granted(BEFORE, **RECREATED) | {"iam/policydb/groups/team.json": DELETED}, set(), []),
    ],
)
def test_what_silo_has_deleted_stays_deleted_and_is_no_loss(changes, ended, rights):
    created, notes, losses = import_files(changes)
    assert created.keys() == EVERYONE - ended
    assert all(repr(name) in "".join(notes) for name in ended)
    assert not losses
    ann = created.get("ann")
    assert (ann and ann["MemberOf"] + ann["Policies"]) == rights


@pytest.mark.parametrize(
    ("changes", "lost"),
    [
        ({USER_ANN: FILES[USER_ANN] | {"expiresAt": BEFORE}}, ANN),
        ({USER_ANN: FILES[USER_ANN] | {"expiresAt": "2999-01-01T00:00:00Z"}}, ANN),
        ({USER_ANN: NEW_ANN[USER_ANN] | {"updatedAt": BEFORE}} | token(BOUNDARY), ANN),
        ({USER_ANN: FILES[USER_ANN] | {"revokedBefore": "yesterday"}}, ANN),
        ({USER_ANN: FILES[USER_ANN] | {"deleted": False, "Deleted": True}}, ANN),
        ({USER_ANN: FILES[USER_ANN] | {"revokedAfter": BEFORE}}, ANN),
        ({OF_ANN: account() | {"expiresAt": BEFORE}}, {"of-ann"}),
        ({OF_ANN: account() | {"revokedBefore": BOUNDARY}}, {"of-ann"}),
        (token(BOUNDARY), {"of-ann"}),
        (NEW_ANN | token(AFTER), {"of-ann"}),
        (NEW_ANN | token(1790899200), {"of-ann"}),
        (NEW_ANN | token(BOUNDARY) | granted(BOUNDARY), ANN),
        (NEW_ANN | token(BOUNDARY) | attached(BEFORE), ANN),
        (attached(AFTER, expiresAt=AFTER), ANN),
        (granted(AFTER, **RECREATED), ANN),
        (granted(AFTER, expiresAt=AFTER), ANN),
        (granted({"at": AFTER}), {*ANN, "bob"}),
        ({"iam/policies/readwrite/policy.json": DELETED}, ANN),
    ],
)
def test_keys_that_silo_may_have_revoked_are_lost(changes, lost):
    created, _, losses = import_files(changes)
    assert created.keys() == EVERYONE - lost
    assert all(any(f"{name!r}: " in loss for loss in losses) for name in lost)


@pytest.mark.parametrize(
    "content",
    [DAMAGED, b"", bucket(Name="a")[:-1], bucket(PolicyConfigJSON=1), bucket(LockEnabled=True)],
)
def test_unreadable_bucket_settings_are_refused(content):
    with pytest.raises(SosError, match="import over S3"):
        bucket_documents(system({".metadata.bin": content}, "buckets/a/"), "a")


def test_unknown_bucket_setting_is_named():
    files = system({".metadata.bin": bucket(NewXML=b"<a/>", UnusedXML=b"")}, "buckets/a/")
    (message,) = bucket_documents(files, "a").not_carried
    assert "'NewXML'" in message


def test_server_settings_are_named_without_their_values():
    webhook = config("notify_webhook", "auth_token", "the-secret", "events")
    (note,) = server_settings(system({"config.json": webhook, "tier-config.bin": b""}))
    assert "'notify_webhook:events', 'tiers'" in note
    assert "the-secret" not in note
