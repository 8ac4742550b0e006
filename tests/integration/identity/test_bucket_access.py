"""`add-access`, `remove-access` and `set-access`, judged by what a key can do."""

import pytest

from tests.support.cluster.identity import allow, credentials, policy
from tests.support.cluster.operator import error_code


@pytest.mark.parametrize("kind", ["user", "group"])
def test_second_bucket_is_added_and_removed(sos, s3, connect, name, kind):
    second = f"{name}-2"
    for bucket in (name, second):
        s3.create_bucket(Bucket=bucket)
    sos(f"group create {name}")
    app = connect("s3", credentials(sos(f"user create {name} --group {name} --json")))
    sos(f"{kind} set-access {name} --bucket {name} --access read")
    add = f"{kind} add-access {name} --bucket {second} --prefix in/ --access"
    sos(f"{add} write")
    assert "already has" in sos(f"{add} read")
    app.list_objects_v2(Bucket=name)
    app.put_object(Bucket=second, Key="in/a")
    assert error_code(app.put_object, Bucket=name, Key="in/a") == "AccessDenied"
    assert error_code(app.list_objects_v2, Bucket=second) == "AccessDenied"

    assert f"took away  read in {name}\n" in sos(f"{kind} remove-access {name} --bucket {name}")
    assert error_code(app.list_objects_v2, Bucket=name) == "AccessDenied"
    app.put_object(Bucket=second, Key="in/a")
    printed = sos(f"{kind} set-access {name} --all-buckets --access read")
    assert f"took away  write in {second}/in/*\n" in printed
    assert "grant on all buckets" in sos(f"{kind} remove-access {name} --bucket {name}", code=1)
    assert sos(f"{kind} remove-access {name} --bucket * --json")["Grants"] == []
    assert error_code(app.list_objects_v2, Bucket=name) == "AccessDenied"


def test_removal_names_access_through_a_group_and_the_bucket_policy(sos, s3, name):
    s3.create_bucket(Bucket=name)
    sos(f"group create {name} --bucket {name} --access read")
    sos(f"user create {name} --group {name} --bucket {name} --access write")
    arn = sos(f"user show {name} --json")["User"]["Arn"]
    grant = allow("s3:PutObject", f"arn:aws:s3:::{name}/*", Principal={"AWS": arn})
    s3.put_bucket_policy(Bucket=name, Policy=policy(grant))
    for code in (0, 1):  # The second removal finds no grant.
        printed = sos(f"user remove-access {name} --bucket {name}", code=code)
        assert f"bucket-access of group {name}" in printed
        # Public buckets of other tests can share the line.
        assert name in printed.partition("list, read, write in ")[2].split("policies")[0]


def test_deploy_and_write_do_not_replace_each_other(sos, name):
    sos(f"user create {name} --bucket abc --access write --no-key")
    add = f"user add-access {name} --bucket abc --access deploy"
    assert "no prefix" in sos(f"{add} --prefix a/", code=1)
    assert [grant["Access"] for grant in sos(f"{add} --json")["Grants"]] == ["deploy", "write"]
    assert "took away  deploy in abc" in sos(f"user set-access {name} --bucket abc --access write")


def test_mistakes_are_explained(sos, name):
    assert "does not exist" in sos(f"user remove-access {name} --bucket abc", code=1)
    sos(f"user create {name} --no-key")
    assert "--bucket" in sos(f"user add-access {name} --access read", code=2)
    sos(f"user set-policy {name} bucket-access -", stdin=policy(allow("s3:GetObjectAcl")))
    assert "edited by hand" in sos(f"user add-access {name} --bucket abc --access read", code=1)
    assert "s3:GetObjectAcl" in sos(f"user set-access {name} --bucket abc --access read")
