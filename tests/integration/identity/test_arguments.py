"""Spellings of a bucket and repeated flags, judged by what the store holds afterwards."""

import pytest

from tests.support.cluster.identity import credentials
from tests.support.cluster.operator import error_code, run


def test_two_levels_are_refused_and_the_advice_gives_both(sos, s3, connect, name):
    second = f"{name}-2"
    for bucket in (name, second):
        s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=name, Key="kept")
    reads, writes = f"--bucket {name} --access read", f"--bucket {second} --access write"

    assert "add-access" in sos(f"user create {name} {reads} {writes}", code=2)
    assert sos(f"user list --prefix {name} --json") == []

    app = connect("s3", credentials(sos(f"user create {name} {reads} --access READ --json")))
    sos(f"user add-access {name} {reads} {writes}", code=2)
    sos(f"user add-access {name} {writes}")
    app.put_object(Bucket=second, Key="new")
    app.get_object(Bucket=name, Key="kept")
    assert error_code(app.delete_object, Bucket=name, Key="kept") == "AccessDenied"


def test_new_user_has_only_its_key_on_standard_output(node, name):
    grant = "--bucket s3://one --bucket two/ --prefix in/ --access write"
    done = run(node, "user", "create", name, *grant.split())

    assert [line.split()[0] for line in done.stdout.splitlines()] == ["access", "secret"]
    assert f"sos: granted {name} write in one/in/*, write in two/in/*\n" in done.stderr


@pytest.mark.parametrize("command", ["user create --no-key", "group create"])
def test_new_identity_names_its_grants(sos, name, command):
    assert f"granted {name} read in all buckets" in sos(f"{command} {name} --access read")


@pytest.mark.parametrize("form", ["s3://{}", "{}/"])
def test_every_spelling_names_the_bucket(sos, s3, connect, name, form):
    bucket = form.format(name)
    sos(f"bucket create {bucket}")
    assert sos(f"bucket show {bucket} --json")["name"] == name
    assert f"quota of {name}:" in sos(f"bucket quota {bucket} --objects 5")
    assert name in sos(f"lifecycle pause {bucket}")
    sos(f"lifecycle resume {bucket}")
    key = connect("s3", credentials(sos(f"key create --bucket {bucket} --json")))
    key.put_object(Bucket=name, Key="a")
    app = connect("s3", credentials(sos(f"user create {name} --json")))
    sos(f"user add-access {name} --bucket {bucket} --access read")
    app.get_object(Bucket=name, Key="a")
    sos(f"policy explain {name} s3:ListBucket {bucket}")
    sos(f"user remove-access {name} --bucket {bucket}")
    assert error_code(app.get_object, Bucket=name, Key="a") == "AccessDenied"
    sos(f"bucket delete --force {bucket}")
    assert error_code(s3.list_objects_v2, Bucket=name) == "NoSuchBucket"


def test_a_folder_never_stands_for_its_bucket(sos, s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="2025/kept")
    folder = f"s3://{name}/2026/"

    assert "only a whole bucket" in sos(f"bucket delete --force {folder}", code=2)
    for command in (
        "bucket public",
        "bucket expiry set --objects 1d",
        f"user create {name} --access write --bucket",
    ):
        assert f"write {name} --prefix 2026/" in sos(f"{command} {folder}", code=2)

    s3.get_object(Bucket=name, Key="2025/kept")
    assert error_code(s3.get_bucket_policy, Bucket=name) == "NoSuchBucketPolicy"
    assert error_code(s3.get_bucket_lifecycle_configuration, Bucket=name).startswith("NoSuch")
    assert sos(f"user list --prefix {name} --json") == []


def test_only_a_flag_that_deletes_refuses_a_second_value(sos, s3, name):
    s3.create_bucket(Bucket=name)
    sos(f"bucket expiry set {name} --objects 90d --objects 1d", code=2)
    assert error_code(s3.get_bucket_lifecycle_configuration, Bucket=name).startswith("NoSuch")

    sos(f"bucket expiry set {name} --objects 14d --objects 2w")
    [rule] = s3.get_bucket_lifecycle_configuration(Bucket=name)["Rules"]
    assert rule["Expiration"] == {"Days": 14}
    assert sos(f"bucket quota {name} --objects 1 --objects 7 --json")["quota"]["objects"] == 7
