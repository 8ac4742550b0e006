"""`sos key` on the keys of users."""

import pytest

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.operator import error_code, refusal, run, run_json


@pytest.fixture
def key(iam, s3, name):
    s3.create_bucket(Bucket=name)
    iam.create_user(UserName=name)
    iam.put_user_policy(
        UserName=name, PolicyName="put", PolicyDocument=policy(allow("s3:PutObject"))
    )
    return iam.create_access_key(UserName=name)["AccessKey"]


def test_listing_names_the_user_and_the_state(node, iam, name, key):
    iam.update_access_key(UserName=name, AccessKeyId=key["AccessKeyId"], Status="Inactive")
    (line,) = (one for one in run(node, "key", "list").stdout.splitlines() if name in one)
    assert "inactive" in line
    (row,) = (one for one in run_json(node, "key", "list") if one.get("user") == name)
    assert (row["access_key"], row["active"]) == (key["AccessKeyId"], False)


def test_rotation_does_not_free_a_key_from_its_policies(node, key):
    assert "sos user key create" in refusal(node, "key", "rotate", key["AccessKeyId"])


def test_limits_only_narrow_the_policies(node, connect, name, key):
    run_json(node, "key", "limit", key["AccessKeyId"], "--access", "admin", "--prefix", "in/")
    s3 = connect("s3", key)
    s3.put_object(Bucket=name, Key="in/a")
    assert error_code(s3.put_object, Bucket=name, Key="out/a") == "AccessDenied"
    assert error_code(s3.get_object, Bucket=name, Key="in/a") == "AccessDenied"


def test_revocation_is_permanent_and_ends_the_sessions(node, connect, iam, name, key):
    session = connect("s3", connect("sts", key).get_session_token()["Credentials"])
    session.put_object(Bucket=name, Key="a")
    assert run(node, "key", "delete", key["AccessKeyId"]).exit_code == 0

    named = {"UserName": name, "AccessKeyId": key["AccessKeyId"]}
    assert error_code(iam.update_access_key, Status="Active", **named)
    assert iam.list_access_keys(UserName=name)["AccessKeyMetadata"][0]["Status"] == "Inactive"
    assert error_code(session.put_object, Bucket=name, Key="a") == "InvalidToken"
    assert error_code(connect("s3", key).put_object, Bucket=name, Key="a") == "InvalidAccessKeyId"
    iam.delete_access_key(**named)
