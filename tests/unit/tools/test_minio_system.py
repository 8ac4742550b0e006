"""What cannot be understood in a MinIO volume's settings and identities grants nothing."""

import asyncio
from collections import defaultdict
from unittest.mock import Mock

import pytest

from sos.base.errors import SosError
from sos.tools.movers.importer.minio_iam import read_identities
from sos.tools.movers.importer.minio_identities import IdentityImport
from sos.tools.movers.importer.minio_system import bucket_documents, server_settings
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


def run_import(changes):
    """Return the keys that the import creates, and the text of its report."""
    keys, lines = set(), []

    async def admin(_operation, body):
        (step,) = body.actions
        if step.sealed_arguments:
            keys.add(step.arguments.get("AccessKeyId") or step.arguments["UserName"])
        return Mock(results=[{"IsNew": True, "Users": [], "AccessKeyMetadata": []}])

    report = Mock(notes=lines, identities=defaultdict(IdentityCounts))
    report.add = lambda problem: lines.append(problem.message)
    export = read_identities(system(FILES | changes))
    run = IdentityImport(Mock(admin=admin), export, report, source_key="root", root_secret="secret")
    asyncio.run(run.run())
    return keys, "\n".join(lines)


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
