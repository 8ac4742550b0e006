"""A pinned website stays off where a move does not carry its snapshot, and the command says so."""

from tests.support.moves.callers import Connection, key_of
from tests.support.moves.moves import mirror_and_promote
from tests.support.moves.store import run_as

PINNED = (
    b"<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
    b"<Snapshot>v1</Snapshot></WebsiteConfiguration>"
)


def source_with(sites, *buckets):
    site = sites.new_site()
    site.start()
    with Connection(site, "root") as root:
        for bucket in buckets:
            root.succeed("PUT", bucket)
            root.succeed("PUT", bucket, "index.html")
            run_as(site, "root", "snapshot", "create", bucket, "v1")
            root.succeed("PUT", bucket, query="website", body=PINNED)
    return site


def is_off(site, bucket):
    with Connection(site, "root") as root:
        document = root.succeed("GET", bucket, query="website").xml()
    assert document.findtext("Snapshot") == "v1"
    return document.findtext("SnapshotMissing") == "true"


def test_site_is_off_after_each_move_without_snapshots(sites):
    source, target = source_with(sites, "restored", "imported", "mirrored"), sites.new_site()
    target.start()
    backup = sites.new_path("backup")
    source.run("backup", "create", backup, "--no-encryption")
    words = ("import", "--from", source.node.endpoint, "--bucket=imported")
    outputs = {
        "restored": target.run("restore", backup, "--bucket", "restored", "--into", "restored"),
        "imported": target.run(*words, key=key_of("root")),
        "mirrored": mirror_and_promote(source, target, "mirrored"),
    }
    for bucket, output in outputs.items():
        (found,) = (one for one in output["protection_differences"] if one["aspect"] == "website")
        assert "The website is off" in found["message"]
        run_as(target, "root", "snapshot", "create", bucket, "v1")
        assert is_off(target, bucket)
        assert not is_off(source, bucket)
    source.run("bucket", "delete", "restored", "--force", "--yes")


def test_copy_keeps_the_pin_that_the_move_advised(sites):
    source, target = source_with(sites, "imported", "mirrored"), sites.new_site()
    target.start()
    words = ("import", "--from", source.node.endpoint, "--bucket=imported")
    target.run(*words, key=key_of("root"))
    target.run("mirror", "create", "mirrored", "--from", source.node.endpoint, key=key_of("root"))
    target.run("mirror", "wait", "mirrored")
    for bucket in ("imported", "mirrored"):
        run_as(target, "root", "snapshot", "create", bucket, "v1")
        run_as(target, "root", "bucket", "website", bucket, "--snapshot", "v1")
    (promotion,) = target.run("mirror", "promote", "mirrored", "--yes")
    assert not is_off(target, "mirrored")
    for output in (promotion, target.run(*words, key=key_of("root"))):
        (found,) = (one for one in output["protection_differences"] if one["aspect"] == "website")
        assert "its own snapshot v1" in found["message"]
    assert not is_off(target, "imported")

    # After a failback, the former source's pin is of an outdated release.
    back = ("mirror", "create", "mirrored", "--from", target.node.endpoint, "--adopt")
    source.run(*back, key=key_of("root"))
    source.run("mirror", "wait", "mirrored")
    source.run("mirror", "promote", "mirrored", "--yes")
    assert is_off(source, "mirrored")
