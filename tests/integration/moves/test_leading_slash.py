"""A move carries the dropping of leading slashes, unless a key or a Deny begins with one."""

from tests.support.cluster.identity import allow, create_user
from tests.support.cluster.releases import RELEASE_0_7_0, checkout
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


def test_each_move_carries_the_setting_or_reports_it(sites):
    moves = ("restored", "imported", "mirrored")
    source = source_with(sites, *moves, *(f"denied-{move}" for move in moves))
    target = sites.new_site()
    target.start()
    deny = allow("s3:*", "arn:aws:s3:::denied-*//secret", Effect="Deny")
    create_user(boto_client(target, "iam"), "ann", deny)
    backup = sites.new_path("backup")
    source.run("backup", "create", backup, "--no-encryption")
    for prefix, is_carried in (("", True), ("denied-", False)):
        restored, imported, mirrored = (prefix + move for move in moves)
        words = ("restore", backup, "--bucket", restored, "--into", restored)
        outputs = {
            restored: target.run(*words, exit_codes=(0 if is_carried else 1,)),
            imported: import_bucket(source, target, imported),
            mirrored: mirror_and_promote(source, target, mirrored),
        }
        for bucket, output in outputs.items():
            shown = target.run("bucket", "show", bucket)
            has_setting = is_carried or bucket == mirrored  # A mirror's Deny applies already.
            assert (shown["drops_leading_slash"], shown["objects"]) == (has_setting, 1)
            assert ("leading_slash" in str(output["protection_differences"])) != has_setting

    run_as(source, "root", "bucket", "drop-leading-slash", "disable", "imported", "--yes")
    boto_client(source).put_object(Bucket="imported", Key="/a")
    (problem,) = import_bucket(source, target, "imported")["problems"]
    assert "drop-leading-slash disable" in problem["message"]
    run_as(target, "root", "bucket", "drop-leading-slash", "disable", "imported", "--yes")
    assert import_bucket(source, target, "imported")["problems"] == []


def test_released_store_receives_the_objects_without_the_setting(sites, tmp_path_factory):
    source = source_with(sites, "mirrored", "imported", "restored")
    target = sites.new_site()
    target.program = checkout(RELEASE_0_7_0, tmp_path_factory.mktemp("release"))
    target.start()
    assert "newer release" in str(mirror_and_promote(source, target, "mirrored"))
    assert "no sos-leading-slash setting" in str(import_bucket(source, target, "imported"))
    backup = sites.new_path("backup")
    source.run("backup", "create", backup, "--no-encryption")
    report = target.run("restore", backup, "--bucket", "restored", "--into", "restored")
    assert "leading_slash" in str(report["protection_differences"])
    assert [row["objects"] for row in target.run("bucket", "list")] == [1, 1, 1]
    boto_client(target).create_bucket(Bucket="old")
    assert import_bucket(target, source, "old")["problems"] == []


def test_restore_or_import_that_lifts_a_deny_names_its_holder(sites):
    source = source_with(sites, "restored", "imported")
    target = sites.new_site()
    target.start()
    for site in (source, target):
        deny = allow("s3:*", "arn:aws:s3:::*ed//secret", Effect="Deny")
        create_user(boto_client(site, "iam"), "ann", deny)
    backup = sites.new_path("backup")
    source.run("backup", "create", backup, "--no-encryption")
    words = ("restore", backup, "--bucket", "restored", "--into", "restored")
    for output in (target.run(*words, exit_codes=(1,)), import_bucket(source, target, "imported")):
        (lifted,) = (
            row for row in output["protection_differences"] if row["aspect"] == "identities"
        )
        assert lifted["consequence"] == "more_open"
        assert "does not protect this bucket" in lifted["message"]
