"""Policies and keys that 0.6.0 stored keep their meaning, and gain no right."""

import json
import sys
from copy import replace
from functools import partial

import pytest

from tests.support.cluster import backups
from tests.support.cluster.identity import aws_client, policy
from tests.support.cluster.objects import request
from tests.support.cluster.operator import error_code, run, run_json, s3_client
from tests.support.console_client import ConsoleClient
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.fixtures import Fixture
from tests.support.s3.minio_admin import grant, root_of, send


@pytest.fixture(scope="module")
def fixture(tmp_path_factory):
    return Fixture("0.6.0-policies", tmp_path_factory.mktemp("node"))


@pytest.fixture(scope="module")
def node(fixture):
    with fixture.serving(at_own_time=False) as node:
        yield node


def test_mistyped_deny_is_kept_and_reported(node, tmp_path):
    s3 = s3_client(node)
    stored = json.loads(s3.get_bucket_policy(Bucket="logs")["Policy"])
    s3.put_bucket_policy(Bucket="logs", Policy=json.dumps(stored, indent=1))
    changed = policy(stored["Statement"][0] | {"Sid": "New"})
    assert error_code(s3.put_bucket_policy, Bucket="logs", Policy=changed) == "MalformedPolicy"
    assert "bucket logs has a mistake" in run(node, "doctor").stdout
    backups.succeed("backup", "create", tmp_path / "backup", *backups.admin(node))
    restored = backups.succeed("restore", tmp_path / "backup", "--data", tmp_path / "copy")
    rows = (row for row in restored["protection_differences"] if "never match" in row["message"])
    assert sorted((row["bucket"], row["aspect"]) for row in rows) == [
        ("", "identities"),
        ("logs", "policy"),
    ]


def test_deny_on_tags_holds_in_a_snapshot(node):
    s3, tags = s3_client(node), {"TagSet": [{"Key": "is", "Value": "secret"}]}
    s3.put_object_tagging(Bucket="files", Key="k", Tagging=tags)
    s3.delete_object(Bucket="files", Key="k")
    assert request(node, "GET", "/files--s-s3alias/k").status == 403


@pytest.mark.skipif(sys.platform != "linux", reason="the issuer needs its stored loopback address")
def test_oaud_holds_only_once_the_policy_is_stored_again(fixture, node):
    host, port = fixture.manifest["issuer"].split(":")
    with LoopbackIssuer(algorithm="ES256", host=host, port=int(port)) as issuer:
        exchange = partial(
            aws_client(node, "sts").assume_role_with_web_identity,
            RoleArn=fixture.manifest["role"],
            WebIdentityToken=issuer.token(),
        )
        assert error_code(exchange) == "AccessDenied"
        document = fixture.manifest["with_oaud"]
        aws_client(node, "iam").update_assume_role_policy(
            RoleName="closed", PolicyDocument=document
        )
        exchange()


def test_doctor_reports_a_role_that_other_customers_can_assume(node):
    assert "also matches other customers" in run(node, "doctor", "--json").stdout


def test_a_key_creates_keys_only_once_a_policy_allows_it(fixture, node):
    access_key, secret_key = fixture.manifest["credentials"]["app"]
    console = ConsoleClient(node).sign_in(access_key=access_key, secret_key=secret_key)
    create = partial(console.admin, "POST", "/iam/own", {"actions": [{"action": "IssueAccessKey"}]})
    assert create().status == 403
    assert b"sos user attach app SOSOwnKeysAccess" in create().body
    run_json(node, "user", "attach", "app", "SOSOwnKeysAccess")
    assert create().status == 200
    aws_client(node, "iam").create_user(UserName="other", Path="/app/")
    own = aws_client(node, "iam", {"AccessKeyId": access_key, "SecretAccessKey": secret_key})
    assert error_code(own.create_access_key, UserName="other") == "AccessDenied"


def test_minio_mode_opens_no_object_under_a_stored_policy(tmp_path):
    """The policies' condition on an empty version id never matched in 0.6.0."""
    fixture = Fixture("0.6.0-minio-policy", tmp_path)
    access_key, secret_key = fixture.manifest["credentials"]["user"]
    with fixture.serving("--s3-compat", "minio", at_own_time=False) as node:
        root = root_of(node)
        user = replace(root, access_key=access_key, secret_key=secret_key)
        assert send(user, "site", "GET /k") == send(user, "site", "GET /k", is_signed=False) == 403
        assert send(root, "site", "GET /private") == 403
        grant(root, user, fixture.manifest["statement"])
        assert send(user, "site", "GET /k") == 200
