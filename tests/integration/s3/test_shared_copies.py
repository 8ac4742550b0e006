"""UploadPartCopy and CopyObject share stored bytes, and clients cannot tell."""

import hashlib
from types import SimpleNamespace

import pytest

from sos.base.limits import MIB
from sos.client import Client, Copy
from tests.support.cluster import backups
from tests.support.cluster.encryption import SSE_C, SSE_S3
from tests.support.cluster.fragments import QUICK_UNLINKS, WAIT_S, start_encoding, wait_encoded
from tests.support.cluster.mirrors import no_large_body_is_sent, two_sites
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import blobs_on_disk, content, have_equal_digests, until
from tests.support.cluster.operator import error_code, run_json, s3_client
from tests.support.cluster.past_states import take_snapshot
from tests.support.cluster.restores import admin_of, back_up, damaged_copy, sos, sos_json
from tests.support.s3.imports import import_report
from tests.support.s3.shared_copies import (
    DATA,
    ENDS,
    PART,
    PARTS,
    SINGLE,
    Upload,
    copy_ranges,
    describe,
    describe_all,
    make_copies,
    put_source,
    put_sources,
)

KEYS = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Two stores. The first has the bucket "data", whose copies have outlived their sources."""
    directory = tmp_path_factory.mktemp("sites")
    environment = QUICK_UNLINKS | {"SOS_MASTER_KEY": MASTER_KEY, "SOS_S3_SUPERSET": "true"}
    with two_sites(directory, source_environment=environment) as sites:
        s3, node = sites.source_s3, sites.source.nodes[0]
        put_sources(s3, "data")
        uploaded = blobs_on_disk(node)
        back_up(node, directory / "backup")
        expected = make_copies(s3, "data")
        for key in ("source", "single"):
            s3.delete_object(Bucket="data", Key=key)
        added = blobs_on_disk(node) - uploaded
        back_up(node, directory / "backup")
        yield SimpleNamespace(
            sites=sites,
            node=node,
            s3=s3,
            backup=directory / "backup",
            added=added,
            expected=expected,
            seen=describe_all(s3, "data", expected),
        )


def read(s3, bucket, key, **options):
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def test_copies_write_no_files_and_have_the_digests_of_their_bytes(site):
    attributes, head, first_part, second_part = site.seen["whole"]
    md5s = b"".join(hashlib.md5(part).digest() for part in PARTS)

    assert site.added == set()
    assert attributes["ETag"] == hashlib.md5(DATA).hexdigest()
    assert attributes["Checksum"]["ChecksumType"] == "FULL_OBJECT"
    assert "ObjectParts" not in attributes
    assert first_part["ContentLength"] == len(DATA)
    assert "PartsCount" not in head | first_part
    assert second_part["Code"] == "416"
    assert site.seen["by-part"][0]["ETag"] == f"{hashlib.md5(md5s).hexdigest()}-4"


@pytest.mark.parametrize("key", ["across", "whole-across", "one-range"])
def test_ranges_cross_the_borders_of_shared_bodies(site, key):
    body = site.expected[key]
    for start in (0, PART - 1, 7 * MIB - 1, 2 * PART, 13 * MIB - 2, len(body) - 6):
        assert read(site.s3, "data", key, Range=f"bytes={start}-{start + 5}") == body[start:][:6]


def test_bucket_restore_keeps_what_clients_see(site):
    sos_json("restore", site.backup, "--bucket", "data", "--into", "again", *admin_of(site.node))

    assert describe_all(site.s3, "again", site.expected) == site.seen


def test_restored_store_still_shares_the_bytes(site, tmp_path):
    sos_json("backup", "verify", site.backup)

    with backups.unstarted_node(tmp_path / "new") as cluster:
        (restored,) = cluster.nodes
        restored.environment = {"SOS_MASTER_KEY": MASTER_KEY}
        sos_json("restore", site.backup, "--data", restored.data, "--name", restored.name)
        cluster.start()

        assert describe_all(s3_client(restored), "data", site.expected) == site.seen
        assert len(blobs_on_disk(restored)) == 4


def test_damaged_backup_names_every_copy_that_shares_the_body(site, tmp_path):
    damaged = damaged_copy(site.backup, tmp_path / "damaged", PARTS[1])
    restore = ("restore", damaged, "--bucket", "data", "--into", "harmed", *admin_of(site.node))

    verified = sos("backup", "verify", damaged)
    restored = sos(*restore, "--skip-damaged")

    for done in (verified, restored):
        assert "across-again" in done.stdout + done.stderr
        assert "whole-across" in done.stdout + done.stderr
        assert "twice" not in done.stdout + done.stderr
    assert read(site.s3, "harmed", "twice") == SINGLE * 2


def test_import_keeps_what_clients_see(site):
    report = import_report(site.sites.target.nodes[0], site.node.endpoint, KEYS, "data", "--deep")

    assert report["problems"] == []
    assert describe_all(site.sites.target_s3, "data", site.expected) == site.seen


def test_mirror_shows_the_parts_of_a_source_and_none_of_its_copy(site):
    sites, s3 = site.sites, site.s3
    put_sources(s3, "mirrored")
    sites.add("mirrored")
    sites.wait_equal("mirrored")
    with no_large_body_is_sent(sites.link):
        s3.copy_object(Bucket="mirrored", Key="early", CopySource="mirrored/source")
        sites.wait_equal("mirrored")
    expected = make_copies(s3, "mirrored") | {"source": DATA, "early": DATA}
    sites.wait_equal("mirrored")

    verified = sites.mirror("verify", "mirrored", "--deep")

    assert verified.exit_code == 0, verified.output
    mirrored = describe_all(sites.target_s3, "mirrored", expected)
    assert mirrored == describe_all(s3, "mirrored", expected)


def test_snapshot_fork_rollback_and_transaction_show_no_parts(site):
    s3, node, whole = site.s3, site.node, site.seen["whole"]
    s3.create_bucket(Bucket="past")
    s3.copy_object(Bucket="past", Key="k", CopySource="data/whole")
    Client(s3).transaction("past", [Copy("transacted", source="k")])
    alias = take_snapshot(node, "past", "before")
    s3.delete_object(Bucket="past", Key="k")
    s3.copy_object(Bucket="past", Key="from-snapshot", CopySource=f"{alias}/k")
    seen = [describe(s3, "past", key) for key in ("transacted", "from-snapshot")]

    run_json(node, "bucket", "fork", "past", "forked", "--snapshot", "before")
    run_json(node, "snapshot", "rollback", "past", "before", "--yes")

    seen += [describe(s3, bucket, "k") for bucket in (alias, "forked", "past")]
    assert seen == [whole] * 5
    assert read(s3, "past", "k") == DATA


def test_small_range_of_a_large_body_does_not_keep_that_body(site):
    s3 = site.s3
    s3.create_bucket(Bucket="slices")
    before = blobs_on_disk(site.node)
    s3.put_object(Bucket="slices", Key="large", Body=SINGLE)
    (large,) = blobs_on_disk(site.node) - before

    copy_ranges(s3, "slices", "slice", [("large", (5, MIB))])
    s3.delete_object(Bucket="slices", Key="large")

    until(lambda: large not in blobs_on_disk(site.node), "the large body is unlinked", WAIT_S)
    assert read(s3, "slices", "slice") == SINGLE[5:MIB]


def test_ranges_of_the_docker_registry_are_shared(site):
    """The registry uploads a layer in parts of 10 MiB, and moves it in ranges of 32 MiB."""
    s3, layer = site.s3, content("layer", 50 * MIB + 1)
    s3.create_bucket(Bucket="registry")
    upload = Upload(s3, "registry", "upload")
    for number, start in enumerate(range(0, len(layer), 10 * MIB), 1):
        upload.send(number, layer[start : start + 10 * MIB])
    upload.complete()
    before = blobs_on_disk(site.node)

    spans = [(0, 32 * MIB), (32 * MIB, len(layer))]
    copy_ranges(s3, "registry", "layer", [("upload", span) for span in spans])
    s3.delete_object(Bucket="registry", Key="upload")

    assert blobs_on_disk(site.node) <= before
    describe_all(s3, "registry", {"layer": layer})


def test_encryption_on_either_side_gets_new_bytes(site):
    s3 = site.s3
    s3.create_bucket(Bucket="secret")
    put_source(s3, "secret", **SSE_S3)
    before = blobs_on_disk(site.node)

    s3.copy_object(Bucket="secret", Key="kept", CopySource="secret/source")
    s3.copy_object(Bucket="secret", Key="added", CopySource="data/whole", **SSE_C)
    for key, source in (("part", "secret/source"), ("added-part", "data/by-part")):
        upload = Upload(s3, "secret", key, **SSE_S3)
        upload.copy(1, source, (0, PART))
        upload.complete()

    assert len(blobs_on_disk(site.node) - before) == 4
    assert read(s3, "secret", "kept") == read(s3, "secret", "added", **SSE_C) == DATA
    assert read(s3, "secret", "part") == read(s3, "secret", "added-part") == PARTS[0]


def test_quota_counts_shared_bytes(site):
    s3 = site.s3
    s3.create_bucket(Bucket="limited")
    run_json(site.node, "bucket", "quota", "limited", "--bytes", "8MiB")
    upload = Upload(s3, "limited", "k")
    upload.copy(1, "data/by-part", (0, PART))

    refused = [
        error_code(lambda: upload.copy(2, "data/by-part", (ENDS[1], ENDS[2]))),
        error_code(lambda: upload.copy(1, "data/by-part")),
        error_code(lambda: s3.copy_object(Bucket="limited", Key="c", CopySource="data/by-part")),
    ]

    assert refused == ["QuotaExceeded"] * 3


def test_long_read_follows_the_extents_of_many_parts(site):
    """A read of more than 32 parts looks each of them up when it is due."""
    s3 = site.s3
    s3.create_bucket(Bucket="long")
    upload = Upload(s3, "long", "k")
    for number in range(1, 35):
        upload.copy(number, "data/by-part", (2 * MIB + number, 8 * MIB))
    upload.complete()
    expected = b"".join(DATA[2 * MIB + number : 8 * MIB] for number in range(1, 35))

    is_equal = read(s3, "long", "k", Range="bytes=3-") == expected[3:]

    assert is_equal


def test_encoded_bodies_are_shared_and_freed_with_their_last_copy(tmp_path):
    with Cluster(tmp_path, environment=QUICK_UNLINKS) as cluster:
        cluster.start()
        node, other, stopped = cluster.nodes
        s3 = s3_client(node)
        start_encoding(node, "2+1")
        put_sources(s3, "data")
        wait_encoded(cluster, "2+1")
        files = [blobs_on_disk(each) for each in cluster.nodes]
        expected = make_copies(s3, "data")
        for key in ("source", "single"):
            s3.delete_object(Bucket="data", Key=key)
        assert all(blobs_on_disk(n) <= had for n, had in zip(cluster.nodes, files, strict=True))
        until(lambda: have_equal_digests(cluster), "the catalogs are equal", WAIT_S)
        assert cluster.stop_node(stopped) == 0
        assert sos("verify", stopped.data).returncode == 3  # Intact, but only one node's fragments.
        cluster.wait_ready([node, other], deadline_s=WAIT_S)

        describe_all(s3_client(other), "data", expected)

        for key in expected:
            s3.delete_object(Bucket="data", Key=key)
        until(lambda: not blobs_on_disk(node), "all files are unlinked", WAIT_S)
