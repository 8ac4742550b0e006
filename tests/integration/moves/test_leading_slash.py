"""A move carries the dropping of leading slashes, so a Deny with one keeps its effect."""

import pytest

from sos.base.errors import StartRefused
from tests.support.cluster.identity import allow, create_user
from tests.support.cluster.operator import error_code, s3_client
from tests.support.moves.callers import boto_client
from tests.support.moves.moves import import_bucket, mirror_and_promote
from tests.support.moves.store import run_as


def source_with(sites, *buckets):
    site = sites.new_site()
    site.start()
    s3 = boto_client(site)
    for bucket in buckets:
        s3.create_bucket(Bucket=bucket)
        run_as(site, "root", "bucket", "drop-leading-slash", "enable", bucket)
        s3.put_object(Bucket=bucket, Key="/a")
    return site


def deny_secret(site):
    """Return the client of a user who may use every bucket, except its key "/secret"."""
    deny = allow("s3:*", "arn:aws:s3:::*//secret", Effect="Deny")
    _, key = create_user(boto_client(site, "iam"), "ann", allow("s3:*"), deny)
    return s3_client(site.node, key["AccessKeyId"], key["SecretAccessKey"])


def test_each_move_carries_the_setting_and_keeps_a_deny_in_effect(sites):
    source = source_with(sites, "restored", "imported", "mirrored")
    target = sites.new_site()
    target.start()
    there, here = deny_secret(source), deny_secret(target)
    backup = sites.new_path("backup")
    source.run("backup", "create", backup, "--no-encryption")
    outputs = {
        "restored": target.run("restore", backup, "--bucket", "restored", "--into", "restored"),
        "imported": import_bucket(source, target, "imported"),
        "mirrored": mirror_and_promote(source, target, "mirrored"),
    }
    for bucket, output in outputs.items():
        shown = target.run("bucket", "show", bucket)
        assert (shown["drops_leading_slash"], shown["objects"]) == (True, 1)
        assert "more_open" not in str(output["protection_differences"])
        for s3 in (there, here):
            assert s3.get_object(Bucket=bucket, Key="/a")
            assert error_code(s3.put_object, Bucket=bucket, Key="secret") == "AccessDenied"


def test_import_of_a_key_with_a_slash_needs_the_setting_off(sites):
    source = source_with(sites, "imported")
    target = sites.new_site()
    target.start()
    import_bucket(source, target, "imported")
    run_as(source, "root", "bucket", "drop-leading-slash", "disable", "imported", "--yes")
    boto_client(source).put_object(Bucket="imported", Key="/a")
    (problem,) = import_bucket(source, target, "imported")["problems"]
    assert "drop-leading-slash disable" in problem["message"]
    run_as(target, "root", "bucket", "drop-leading-slash", "disable", "imported", "--yes")
    assert import_bucket(source, target, "imported")["problems"] == []


def test_restore_or_import_that_lifts_a_deny_names_its_holder(sites):
    """An existing bucket cannot take the setting while it has a key with a leading slash."""
    source = source_with(sites, "restored", "imported")
    target = sites.new_site()
    target.start()
    for bucket in ("restored", "imported"):
        boto_client(target).create_bucket(Bucket=bucket)
        boto_client(target).put_object(Bucket=bucket, Key="/b")
    for site in (source, target):
        deny_secret(site)
    backup = sites.new_path("backup")
    source.run("backup", "create", backup, "--no-encryption")
    words = ("restore", backup, "--bucket", "restored", "--into", "restored")
    with pytest.raises(StartRefused, match="user ann could read"):
        target.run(*words)
    restored = target.run(*words, "--allow-denied-readers")
    for output in (restored, import_bucket(source, target, "imported")):
        (lifted,) = (
            row for row in output["protection_differences"] if row["aspect"] == "identities"
        )
        assert lifted["consequence"] == "more_open"
        assert "does not protect this bucket" in lifted["message"]
