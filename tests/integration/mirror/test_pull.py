"""What a mirror carries, what it sends, and how it meets the faults of its link and its source."""

import json
import shutil
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from sos.base.checksum import crc64nvme
from sos.base.limits import KIB, MIB
from sos.cli.commands import sos
from sos.client import Client, Delete, Put
from sos.service.mirror.bodies import DIGEST_RANGE_BYTES
from tests.support.cluster.encryption import BUCKET_DEFAULT, SSE_C, SSE_S3, encrypt_by_default
from tests.support.cluster.mirrors import TARGET_MASTER_KEY, listing, two_sites
from tests.support.cluster.nodes import MASTER_KEY
from tests.support.cluster.objects import content
from tests.support.cluster.operator import error_code, http_status, run, run_json, s3_client
from tests.support.s3.bucket_settings import put_public_acl
from tests.support.s3.tls import make_certificate


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    superset = {"SOS_S3_SUPERSET": "true"}  # Allows SSE-C over HTTP.
    with two_sites(
        tmp_path_factory.mktemp("sites"),
        source_environment=superset | {"SOS_MASTER_KEY": MASTER_KEY},
        target_environment=superset | {"SOS_MASTER_KEY": TARGET_MASTER_KEY},
    ) as started:
        yield started


@pytest.fixture
def bucket(sites):
    name = f"b-{uuid.uuid4().hex[:8]}"
    sites.source_s3.create_bucket(Bucket=name)
    yield name
    sites.link.heal()
    sites.link.alter = bytes
    sites.mirror("delete", name, "--yes")


def command(sites, *words):
    done = sites.mirror(*words)
    assert done.exit_code == 0, (done.output, done.exception)


def put(sites, bucket, key, size_bytes=10, **options):
    sites.source_s3.put_object(Bucket=bucket, Key=key, Body=content(key, size_bytes), **options)


def put_parts(s3, bucket, key, **options):
    where = {"Bucket": bucket, "Key": key}
    where["UploadId"] = s3.create_multipart_upload(**where, **options)["UploadId"]
    options.pop("ServerSideEncryption", None)
    parts = []
    for number, size_bytes in enumerate([5 * MIB + 1, 100], 1):
        sent = s3.upload_part(**where, PartNumber=number, Body=content(key, size_bytes), **options)
        names = ("ETag", "ChecksumSHA256")
        parts.append({"PartNumber": number} | {name: sent[name] for name in names if name in sent})
    options.pop("ChecksumAlgorithm", None)
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts}, **options)


def describe(s3, bucket, key, **options):
    found = s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED", **options)
    tags = s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]
    return found | {
        "Body": found["Body"].read(),
        "Tags": tags,
        "ResponseMetadata": 0,
        "VersionId": 0,
    }


def assert_mirrored(sites, bucket, **options):
    command(sites, "wait", bucket, "--timeout", "90s")
    keys = listing(sites.source_s3, bucket)
    assert listing(sites.target_s3, bucket) == keys
    for key in keys:
        expected = describe(sites.source_s3, bucket, key, **options)
        assert describe(sites.target_s3, bucket, key, **options) == expected, key


def release_snapshots(sites, bucket):
    """Delete the mirror's snapshots on the source, as their expiry does."""
    snapshots = Client(sites.source_s3).snapshots(bucket)
    held = snapshots.list()
    assert held
    for snapshot in held:
        snapshots.delete(snapshot.name)


def applied_index(cluster):
    return cluster.leader().status()["applied_index"]


def wait_for_status(sites, bucket, condition):
    def find():
        rows = (sites.target.leader().status() or {}).get("mirrors", [])
        return next((row for row in rows if row["bucket"] == bucket and condition(row)), None)

    return sites.target.wait(find, f"{bucket} has the expected status", deadline_s=90)


def wait_for_error(sites, bucket, text):
    return wait_for_status(sites, bucket, lambda row: text in (row.get("error") or ""))


def test_objects_arrive_with_their_metadata_and_deletions_follow(sites, bucket):
    for key, size_bytes in {
        "empty": 0,
        "a/../ü +%&?#": 9,
        "medium": 99 * KIB,
        "large": MIB,
    }.items():
        put(sites, bucket, key, size_bytes, Metadata={"a": "b"}, Tagging="c=d", ContentType="x/y")
    put(sites, bucket, "k" * 1024, ChecksumAlgorithm="SHA1", CacheControl="no-store")
    put_parts(sites.source_s3, bucket, "parts", ChecksumAlgorithm="SHA256")
    sites.add(bucket)
    assert_mirrored(sites, bucket)

    sites.source_s3.delete_object(Bucket=bucket, Key="large")
    sites.source_s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/parts")
    put(sites, bucket, "medium", 5)
    assert_mirrored(sites, bucket)


@pytest.mark.parametrize(("written", "read"), [(SSE_S3, {}), (SSE_C, SSE_C)], ids=["s3", "c"])
def test_encrypted_objects_travel_as_ciphertext(sites, bucket, written, read):
    seen = bytearray()
    sites.link.alter = lambda data: seen.extend(data) or data
    sizes = {"empty": 0, "small": 100, "large": 300 * KIB}
    for key, size_bytes in sizes.items():
        put(sites, bucket, key, size_bytes, **written)
    put_parts(sites.source_s3, bucket, "parts", **written)
    sites.add(bucket)
    assert_mirrored(sites, bucket, **read)
    assert len(seen) > 5 * MIB
    assert not any(content(key, sizes[key])[:32] in seen for key in ("small", "large"))


def test_a_body_is_sent_once_despite_copies_renames_and_new_tags(sites, bucket):
    s3, before = sites.source_s3, sites.link.received_bytes
    put(sites, bucket, "a", MIB)
    s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a")
    sites.add(bucket)
    assert_mirrored(sites, bucket)
    s3.put_object_tagging(Bucket=bucket, Key="a", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
    s3.copy_object(Bucket=bucket, Key="c", CopySource=f"{bucket}/b")
    s3.delete_object(Bucket=bucket, Key="b")
    assert_mirrored(sites, bucket)
    assert MIB < sites.link.received_bytes - before < 1.5 * MIB


@pytest.mark.parametrize("options", [{}, SSE_S3], ids=["clear", "encrypted"])
def test_a_small_body_is_not_sent_again_after_a_copy_or_rename(sites, bucket, options):
    s3 = sites.source_s3
    for key in "ab":
        put(sites, bucket, key, 15 * KIB, **options)
    sites.add(bucket)
    assert_mirrored(sites, bucket)
    before = sites.link.received_bytes
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/a", **options)
    s3.rename_object(Bucket=bucket, Key="renamed", RenameSource=f"{bucket}/b")
    assert_mirrored(sites, bucket)
    assert sites.link.received_bytes - before < 15 * KIB


def test_an_old_small_body_from_another_bucket_arrives(sites, bucket):
    sites.source_s3.create_bucket(Bucket=f"{bucket}-other")
    put(sites, f"{bucket}-other", "a", 2 * KIB)
    sites.add(bucket)
    assert_mirrored(sites, bucket)
    sites.source_s3.copy_object(Bucket=bucket, Key="a", CopySource=f"{bucket}-other/a")
    assert_mirrored(sites, bucket)


@pytest.mark.parametrize("size_bytes", [9 * MIB, pytest.param(70 * MIB, marks=pytest.mark.long)])
def test_a_move_that_changes_the_parts_sends_no_body(sites, bucket, size_bytes):
    s3 = sites.source_s3
    put(sites, bucket, "a", size_bytes)
    sites.add(bucket)
    assert_mirrored(sites, bucket)
    before = sites.link.received_bytes
    for copy, old, new in (s3.copy, "a", "b"), (s3.copy, "b", "c"), (s3.copy_object, "c", "d"):
        copy(CopySource={"Bucket": bucket, "Key": old}, Bucket=bucket, Key=new)
        s3.delete_object(Bucket=bucket, Key=old)
        assert_mirrored(sites, bucket, PartNumber=1)
        command(sites, "verify", bucket, "--deep")
    assert sites.link.received_bytes - before < 100 * KIB


def md5_collision():
    """Extend the single-block collision that Marc Stevens published in 2012."""
    block = (
        "4dc968ff0ee35c209572d4777b721587d36fa7b21bdc56b74a3dc0783e7b9518"
        "afbfa2{}a8284bf36e8e4b55b35f427593d849676da0d1{}5d8360fb5f07fea2"
    )
    pair = block.format("00", "55"), block.format("02", "d5")
    return "ETag", [bytes.fromhex(one) + bytes(20 * KIB) for one in pair]


def crc_collision():
    """Bodies that end with their own CRC have the same CRC. These differ in the second range."""
    pair = [bytes(DIGEST_RANGE_BYTES) + end for end in (b"a", b"b")]
    return "ChecksumCRC64NVME", [one + crc64nvme(one).to_bytes(8, "little") for one in pair]


@pytest.mark.parametrize("collision", [md5_collision, crc_collision])
def test_different_bodies_with_the_same_digest_stay_different(sites, bucket, collision):
    field, pair = collision()
    sites.add(bucket)
    digests = set()
    for key, body in zip("ab", pair, strict=True):
        where = {"Bucket": bucket, "Key": key, "ChecksumAlgorithm": "CRC64NVME"}
        digests.add(sites.source_s3.put_object(**where, Body=body)[field])
        assert_mirrored(sites, bucket)
    assert len(digests) == 1


def test_a_copy_is_fetched_if_the_target_has_lost_the_original(sites, bucket):
    blobs, size_bytes = sites.target.nodes[0].data / "blobs", 777 * KIB
    earlier = set(blobs.rglob("*"))
    put(sites, bucket, "a", size_bytes)
    sites.add(bucket)
    assert_mirrored(sites, bucket)
    (file,) = (one for one in set(blobs.rglob("*")) - earlier if one.is_file())
    file.unlink()
    put(sites, bucket, "a", size_bytes)
    assert_mirrored(sites, bucket)


def test_locks_are_carried_and_hold_after_promotion(sites):
    s3, where = sites.source_s3, {"Bucket": "locked", "Key": "a"}
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    until = datetime(2999, 1, 1, tzinfo=UTC)
    for key in "ab":
        put(sites, "locked", key, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    sites.add("locked")
    command(sites, "wait", "locked")
    s3.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
    s3.delete_object(Bucket="locked", Key="b")
    command(sites, "wait", "locked")
    command(sites, "promote", "locked", "--yes")
    assert list(listing(sites.target_s3, "locked")) == ["a"]
    assert describe(sites.target_s3, "locked", "a") == describe(s3, "locked", "a")
    assert error_code(sites.target_s3.delete_object, **where, VersionId="null") == "AccessDenied"


def put_policy(s3, bucket, effect, principal="*", **more):
    statement = {"Effect": effect, "Principal": principal, "Action": "s3:ListBucket", **more}
    statement["Resource"] = f"arn:aws:s3:::{bucket}"
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def promote(sites, bucket):
    """Return the promotion's warnings, and whether anybody can then list the bucket."""
    done = sites.mirror("promote", bucket, "--yes", "--timeout", "90s")
    assert done.exit_code == 0, (done.output, done.exception)
    return done.stderr, http_status(f"{sites.target.nodes[0].endpoint}/{bucket}") == 200


@pytest.mark.parametrize("denied_by", ["source", "target"])
def test_a_promotion_does_not_separate_an_acl_from_its_policy(sites, bucket, denied_by):
    put_public_acl(sites.source_s3, bucket)
    sites.add(bucket)
    node = getattr(sites, denied_by).nodes[0]
    user = run_json(node, "user", "create", bucket, "--no-key")["User"]["Arn"]
    put_policy(s3_client(node), bucket, "Deny", {"AWS": user})
    warnings, is_public = promote(sites, bucket)
    assert is_public == (denied_by == "source")
    assert ("keeps its own policy" in warnings) == (denied_by == "target")
    assert f"user/{bucket}" in sites.target_s3.get_bucket_policy(Bucket=bucket)["Policy"]


def test_a_promotion_ends_the_public_access_of_an_adopted_bucket(sites, bucket):
    sites.target_s3.create_bucket(Bucket=bucket)
    put_policy(sites.target_s3, bucket, "Allow")
    put_public_acl(sites.target_s3, bucket)
    sites.add(bucket, "--adopt")
    warnings, is_public = promote(sites, bucket)
    assert not is_public
    assert "loses its own policy" in warnings


def test_a_promotion_carries_a_policy_with_variables(sites, bucket):
    condition = {"StringEquals": {"s3:prefix": "${aws:username}"}}
    put_policy(sites.source_s3, bucket, "Deny", Condition=condition)
    sites.add(bucket)
    assert "policy" not in promote(sites, bucket)[0]
    assert "aws:username" in sites.target_s3.get_bucket_policy(Bucket=bucket)["Policy"]


def test_transactions_rollbacks_and_deleted_versions_are_carried(sites, bucket):
    s3, client = sites.source_s3, Client(sites.source_s3)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    snapshots = client.snapshots(bucket)
    for key in ("a/1", "b/1"):
        put(sites, bucket, key, 20 * KIB)
    snapshots.create("before")
    sites.add(bucket)

    def delete_newest(key, kind):
        newest = s3.list_object_versions(Bucket=bucket, Prefix=key)[kind][0]
        s3.delete_object(Bucket=bucket, Key=key, VersionId=newest["VersionId"])

    assert_mirrored(sites, bucket)
    for change in (
        lambda: client.transaction(bucket, [Put("a/1", "x"), Put("a/2", "y"), Delete("b/1")]),
        lambda: snapshots.rollback("before", prefix="a/"),
        lambda: (delete_newest("a/1", "Versions"), delete_newest("a/2", "DeleteMarkers")),
        lambda: snapshots.rollback("before"),
    ):
        before = listing(s3, bucket)
        change()
        assert listing(s3, bucket) != before
        assert_mirrored(sites, bucket)


@pytest.mark.long
def test_a_wait_for_all_covers_a_bucket_that_is_not_discovered_yet(tmp_path):
    with two_sites(tmp_path, target_environment={}) as sites:
        sites.add("--all")
        sites.link.cut()
        sites.source_s3.create_bucket(Bucket="new")
        put(sites, "new", "a")
        assert sites.mirror("wait", "--all", "--timeout", "1s").exit_code == 1
        sites.source_s3.put_bucket_encryption(Bucket="new", **BUCKET_DEFAULT)
        sites.link.heal()
        done = sites.mirror("promote", "--all", "--yes", "--timeout", "90s")
        assert "promoted new: it has every write" in done.stdout
        assert "until this cluster has a master key" in done.stderr
        assert list(listing(sites.target_s3, "new")) == ["a"]


def test_a_cut_transfer_shows_nothing_and_continues_at_its_offset(sites, bucket):
    put(sites, bucket, "small")
    put(sites, bucket, "large", 8 * MIB)
    before = sites.link.received_bytes
    sites.link.cut_at_bytes = before + 6 * MIB
    sites.add(bucket)
    sites.target.wait(lambda: sites.link.is_cut, "the link is cut", deadline_s=90)
    assert listing(sites.target_s3, bucket) == {}
    sites.link.heal()
    assert_mirrored(sites, bucket)
    assert sites.link.received_bytes - before < 14 * MIB - 256 * KIB


def test_an_outage_is_reported_until_it_ends(sites, bucket):
    sites.add(bucket)
    sites.link.cut()
    put(sites, bucket, "written meanwhile")
    assert wait_for_error(sites, bucket, "cannot reach the source")["state"] == "retrying"
    sites.link.heal()
    assert_mirrored(sites, bucket)
    wait_for_status(sites, bucket, lambda row: not row.get("error"))


@pytest.mark.long_except("encrypted")
@pytest.mark.parametrize("options", [{}, SSE_S3], ids=["clear", "encrypted"])
def test_bytes_that_the_link_damages_are_not_stored(sites, bucket, options):
    put(sites, bucket, "a", 300 * KIB, **options)
    sites.link.alter = lambda data: data[:-8] + bytes(8) if len(data) > 10 * KIB else data
    sites.add(bucket)
    wait_for_error(sites, bucket, 'cannot copy "a"')
    assert listing(sites.target_s3, bucket) == {}
    sites.link.alter = bytes
    assert_mirrored(sites, bucket)


def test_without_its_snapshot_a_mirror_compares_and_sends_only_differences(sites, bucket):
    for key in "abcde":
        put(sites, bucket, key, 100 * KIB if key == "b" else 16 * KIB)
    sites.add(bucket)
    assert_mirrored(sites, bucket)
    command(sites, "pause", bucket)
    sites.link.cut()
    release_snapshots(sites, bucket)
    for key in "ae":
        sites.source_s3.delete_object(Bucket=bucket, Key=key)
    put(sites, bucket, "c")
    before = sites.link.received_bytes
    sites.link.heal()
    command(sites, "resume", bucket)
    assert_mirrored(sites, bucket)
    assert sites.link.received_bytes - before < 16 * KIB


def test_a_deleted_source_bucket_stops_the_mirror_and_keeps_the_copy(sites, bucket):
    put(sites, bucket, "a")
    sites.add(bucket)
    assert_mirrored(sites, bucket)
    done = run(sites.source.nodes[0], "bucket", "delete", bucket, "--force")
    assert done.exit_code == 0, done.output
    wait_for_status(sites, bucket, lambda row: row["state"] == "stopped")
    sites.source_s3.create_bucket(Bucket=bucket)
    command(sites, "resume", bucket)
    assert wait_for_error(sites, bucket, "created again")["state"] == "stopped"
    assert list(listing(sites.target_s3, bucket)) == ["a"]


@pytest.mark.long
def test_a_round_beyond_the_quota_waits_for_a_larger_quota(sites, bucket):
    sites.add(bucket)
    run_json(sites.target.nodes[0], "bucket", "quota", bucket, "--bytes", "1KiB")
    put(sites, bucket, "a", 2 * KIB)
    wait_for_error(sites, bucket, "quota")
    assert listing(sites.target_s3, bucket) == {}
    run_json(sites.target.nodes[0], "bucket", "quota", bucket, "--bytes", "1MiB")
    assert_mirrored(sites, bucket)


def test_the_bandwidth_limit_slows_the_copy(sites, bucket):
    for key in "abcd":
        put(sites, bucket, key, 100 * KIB)
    started_s = time.monotonic()
    sites.add(bucket, "--bandwidth", "200KiB")
    sites.wait_equal(bucket)
    assert time.monotonic() - started_s > 1.9  # Load can only make the copy slower.


@pytest.mark.long
def test_many_small_objects_share_log_entries_and_are_compared_across_pages(sites, bucket):
    s3, keys = sites.source_s3, [f"{number:04}" for number in range(3300)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: put(sites, bucket, key), keys))
    before = applied_index(sites.target)
    sites.add(bucket)
    command(sites, "wait", bucket)
    assert applied_index(sites.target) - before < len(keys) / 10
    sites.link.cut()
    release_snapshots(sites, bucket)
    for gone in (keys[:3], keys[1003:1700], keys[-300:]):
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in gone]})
    sites.link.heal()
    sites.wait_equal(bucket)


@pytest.mark.long
def test_a_target_without_a_master_key_waits_until_the_encrypted_object_is_gone(tmp_path):
    with two_sites(tmp_path, target_environment={}) as sites:
        sites.source_s3.create_bucket(Bucket="data")
        put(sites, "data", "clear")
        put(sites, "data", "secret", **SSE_S3)
        sites.add("data")
        wait_for_error(sites, "data", "master key")
        assert listing(sites.target_s3, "data") == {}
        sites.source_s3.delete_object(Bucket="data", Key="secret")
        assert_mirrored(sites, "data")


@pytest.mark.long
def test_all_follows_new_buckets_of_another_region_and_reports_a_taken_name(tmp_path):
    with two_sites(tmp_path, source_environment={"SOS_REGION": "eu-west-1"}) as sites:
        encrypt_by_default(sites.target.nodes[0])
        sites.add("--all")
        sites.target_s3.create_bucket(Bucket="taken")
        for name in ("new", "taken"):
            location = {"LocationConstraint": "eu-west-1"}
            sites.source_s3.create_bucket(Bucket=name, CreateBucketConfiguration=location)
            put(sites, name, "a")
        sites.wait_equal("new")
        assert describe(sites.target_s3, "new", "a")["ServerSideEncryption"] == "AES256"
        wait_for_error(sites, "*", "its own bucket taken")
        assert listing(sites.target_s3, "taken") == {}
        assert sites.mirror("wait", "--all").exit_code == 1


@pytest.mark.long
@pytest.mark.parametrize("fault", ["gone back", "reinstalled"])
def test_a_source_that_lost_its_state_stops_the_mirror(tmp_path, fault):
    with two_sites(tmp_path) as sites:
        (node,) = sites.source.nodes
        sites.source_s3.create_bucket(Bucket="data")
        sites.source.stop_node(node)
        without_sockets = shutil.ignore_patterns("*.sock")
        shutil.copytree(node.data, tmp_path / "past", symlinks=True, ignore=without_sockets)
        sites.source.start()
        put(sites, "data", "a")
        sites.add("data")
        assert_mirrored(sites, "data")
        sites.link.cut()
        sites.source.stop_node(node)
        shutil.rmtree(node.data)
        if fault == "gone back":
            (tmp_path / "past").rename(node.data)
            done = CliRunner().invoke(sos, ["rejoin", str(node.data), "--moved", "--yes"])
            assert done.exit_code == 0, done.output
        sites.source.start()
        sites.source_s3.create_bucket(Bucket="data")
        for number in range(30):
            put(sites, "data", str(number))
        sites.link.heal()
        assert wait_for_error(sites, "data", fault)["state"] == "stopped"
        assert list(listing(sites.target_s3, "data")) == ["a"]


@pytest.mark.long
def test_a_new_leader_continues_the_first_copy(tmp_path):
    with two_sites(tmp_path, target_count=3) as sites:
        sites.source_s3.create_bucket(Bucket="data")
        for number in range(30):
            put(sites, "data", str(number), 100 * KIB)
        sites.link.cut_at_bytes = 2 * MIB
        sites.add("data", "--bandwidth", "500KiB")
        wait_for_status(sites, "data", lambda row: row["staged_objects"] >= 15)
        leader = sites.target.leader()
        leader.kill()
        sites.target_s3 = s3_client(sites.target.leader())
        sites.link.heal()
        sites.wait_equal("data")
        assert sites.link.received_bytes < 36 * 100 * KIB


@pytest.mark.long
def test_an_https_source_needs_its_ca_file(tmp_path):
    with two_sites(tmp_path) as sites:
        sites.source_s3.create_bucket(Bucket="data")
        put(sites, "data", "a", MIB)
        expected = describe(sites.source_s3, "data", "a")
        (node,), (certificate, key) = sites.source.nodes, make_certificate(tmp_path)
        sites.source.stop_node(node)
        node.flags += ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(key)]
        sites.source.start()
        add = "create", "data", "--from", f"https://127.0.0.1:{node.s3_port}"
        refused = sites.mirror(*add)
        assert "not trusted" in f"{refused.output}{refused.exception}"
        command(sites, *add, "--ca-file", str(certificate))
        command(sites, "wait", "data")
        assert describe(sites.target_s3, "data", "a") == expected


@pytest.mark.long
def test_a_full_target_is_reported_and_catches_up_once_it_has_space(tmp_path):
    with two_sites(tmp_path) as sites:
        (node,) = sites.target.nodes
        sites.source_s3.create_bucket(Bucket="data")
        sites.add("data")
        sites.target.stop_node(node)
        put(sites, "data", "a", MIB)
        node.environment["SOS_TEST_DISK_RESERVE_BYTES"] = str(1 << 50)
        sites.target.start()
        wait_for_error(sites, "data", "the target is full")
        sites.target.stop_node(node)
        node.environment.clear()
        sites.target.start()
        assert_mirrored(sites, "data")


@pytest.mark.long
def test_an_idle_mirror_advances_its_time_once_a_minute(sites, bucket):
    sites.add(bucket)
    old = wait_for_status(sites, bucket, lambda row: row["reached_ms"])["reached_ms"]
    new = wait_for_status(sites, bucket, lambda row: row["reached_ms"] > old)["reached_ms"]
    assert new - old >= 59_000
