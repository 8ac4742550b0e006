"""`sos import` from a real MinIO server, directly and through a proxy that misbehaves."""

import json
import os
import re
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, http_status, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos_json
from tests.support.s3.imports import (
    histories,
    import_report,
    problems,
    put_in_parts,
    run_import,
    versioned_bucket,
)
from tests.support.s3.source_proxy import refuse, source_proxy, with_body

MIB = 1024 * 1024
ODD_KEYS = (
    *("a b", "a+b", "100%", "a%2Fb", "q?x=1&y#z", "<&>\"'", "é/ключ/🙂", "folder/", "a.b", "a/b"),
    *("line\nbreak", "esc\x1b[31m", " space ", "back\\slash", "/".join(["long" * 50] * 4)),
)
EXPIRY = {"Rules": [{"ID": "r", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}]}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("import"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def new(node):
    return s3_client(node)


@pytest.fixture(scope="module")
def old(minio):
    return minio.client()


@pytest.fixture
def bucket(request):
    return request.node.name.replace("_", "-")[5:60].strip("-")


@pytest.fixture
def run(node, minio, bucket):
    def run(*words, through=None):
        if through is None:
            return import_report(node, minio.endpoint, minio.variables, bucket, *words)
        with source_proxy(minio, through) as url:
            return import_report(node, url, minio.variables, bucket, *words)

    return run


def put(s3, bucket, *keys, **arguments):
    replies = [s3.put_object(Bucket=bucket, Key=k, Body=os.urandom(9), **arguments) for k in keys]
    return replies[-1].get("VersionId")


def keys_of(s3, bucket):
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def test_versions_markers_and_odd_keys_survive_paging_and_throttling(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "history")
    old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put(old, bucket, *ODD_KEYS, "history", "gone", Tagging="a=b+c&d=", Metadata={"Who": "me"})
    for key in ("history", "gone"):
        old.delete_object(Bucket=bucket, Key=key)
    put(old, bucket, "history", ContentType="text/x", ContentEncoding="gzip", CacheControl="no")
    old.put_object(Bucket=bucket, Key="empty", Body=b"")
    attempts = Counter()

    def small_pages_and_throttling(request):
        name = (request.key, *request.query.items())
        attempts[name] += 1
        if attempts[name] == 1:
            return refuse(503, "SlowDown")
        if request.is_listing:
            request.query["max-keys"] = "3"
        return None

    report = run(through=small_pages_and_throttling)

    assert report["problems"] == []
    assert histories(new, bucket) == histories(old, bucket)
    assert any("Version ids change" in note for note in report["notes"])
    again = run("--delete")["totals"]
    assert (again["copied"], again["deleted"]) == (0, 0)
    assert again["unchanged"] == report["totals"]["copied"] == len(ODD_KEYS) + 7


def test_multipart_etags_survive_and_a_cut_download_resumes(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    parts = [os.urandom(size) for size in (5 * MIB + 1, 5 * MIB, 7)]
    put_in_parts(old, bucket, "parts", parts, "CRC32")
    put_in_parts(old, bucket, "one-part", [b"tiny"], "CRC32")
    old.put_object(Bucket=bucket, Key="large", Body=os.urandom(2 * MIB))

    def cut(request):
        if request.is_download and "range" not in request.headers:
            return request.forward()._replace(sent_bytes=MIB)
        return None

    report = run(through=cut)

    assert (report["problems"], report["totals"]["verified_by_size_only"]) == ([], 0)
    assert histories(new, bucket) == histories(old, bucket)
    assert new.head_object(Bucket=bucket, Key="parts", PartNumber=2)["ContentLength"] == 5 * MIB


def test_recheck_carries_changed_tags_and_locks_of_old_versions(old, new, bucket, run):
    old.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    first = put(old, bucket, "k", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    put(old, bucket, "k", "retagged")
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    old.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    assert run()["problems"] == []
    assert histories(new, bucket) == histories(old, bucket)
    stored = new.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    assert stored == configuration
    target = {"Bucket": bucket, "Key": "k", "VersionId": first}
    old.put_object_legal_hold(**target, LegalHold={"Status": "ON"})
    retention = {"Mode": "COMPLIANCE", "RetainUntilDate": until + timedelta(days=1)}
    old.put_object_retention(**target, Retention=retention)
    old.put_object_tagging(**target, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    tagging = {"TagSet": [{"Key": "by", "Value": "client"}]}
    new.put_object_tagging(Bucket=bucket, Key="retagged", Tagging=tagging)

    assert any("--recheck" in note for note in run()["notes"])
    report = run("--recheck")

    assert (problems(report), report["totals"]["updated"]) == ([("conflict", "retagged")], 1)
    assert histories(new, bucket)["k"] == histories(old, bucket)["k"]
    assert histories(new, bucket)["retagged"][0]["Tags"] == {"by": "client"}


def test_second_run_copies_the_difference_and_keeps_clients_writes(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "same", "changed", "deleted", "contested")
    dry = run("--dry-run")["totals"]
    assert (dry["copied"], dry["copied_bytes"]) == (4, 36)
    assert error_code(new.head_bucket, Bucket=bucket) == "404"
    run()
    put(old, bucket, "changed", "added", "contested")
    old.delete_object(Bucket=bucket, Key="deleted")
    for key in ("contested", "only-here"):
        new.put_object(Bucket=bucket, Key=key, Body=b"client")

    report = run()

    assert problems(report) == [("conflict", "contested")]
    totals = report["totals"]
    assert (totals["copied"], totals["unchanged"], totals["deletions_not_applied"]) == (2, 1, 1)
    assert "deleted" in keys_of(new, bucket)
    assert run("--delete")["totals"]["deleted"] == 1
    assert keys_of(new, bucket) == ["added", "changed", "contested", "only-here", "same"]
    assert histories(new, bucket)["contested"][0]["Body"] == b"client"
    assert histories(new, bucket)["changed"] == histories(old, bucket)["changed"]


def test_faulty_listing_deletes_nothing(old, new, bucket, run):
    versioned_bucket(old, bucket)
    put(old, bucket, *"abcd")
    run()

    def second_page_fails(request):
        if request.is_listing:
            request.query["max-keys"] = "2"
        return refuse(403, "AccessDenied") if "key-marker" in request.query else None

    def reversed_without_c(request):
        if not request.is_listing or "prefix" in request.query:
            return None
        answer = request.forward()
        entries = re.findall(rb"<Version>.*?</Version>", answer.body)
        shown = b"".join(entry for entry in reversed(entries) if b"<Key>c<" not in entry)
        return with_body(answer, answer.body.replace(b"".join(entries), shown))

    def repeats_its_page(request):
        if not request.is_listing:
            return None
        request.query = {"versions": "", "max-keys": "2"}
        return request.forward()

    assert problems(run("--delete", through=second_page_fails)) == [("listing", "b")]
    assert problems(run("--delete", through=reversed_without_c)) == [("listing", "c")]
    assert problems(run("--delete", through=repeats_its_page)) == [("listing", "b")]
    assert histories(new, bucket) == histories(old, bucket)


def test_store_without_version_listings_is_read_with_list_objects(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "a b", "a+b", "c")

    def no_versions(request):
        if request.is_listing:
            request.query["max-keys"] = "1"
        is_known = {"versions", "versioning"}.isdisjoint(request.query)
        return None if is_known else refuse(501, "NotImplemented")

    assert run(through=no_versions)["problems"] == []
    assert histories(new, bucket) == histories(old, bucket)


def test_corrupt_version_holds_back_newer_ones_and_lifecycle(node, old, new, bucket, run):
    versioned_bucket(old, bucket)
    old.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRY)
    corrupt = put(old, bucket, "k")
    put(old, bucket, "k", "other")

    def corrupts(request):
        if request.is_download and request.query["versionId"] == corrupt:
            return with_body(request.forward(), b"123456789")
        return None

    assert problems(run(through=corrupts)) == [("order", "k"), ("unreadable", "k")]
    assert keys_of(new, bucket) == ["other"]
    assert node.status()["lifecycle_paused_buckets"]
    assert run()["problems"] == []
    assert histories(new, bucket) == histories(old, bucket)
    assert not node.status()["lifecycle_paused_buckets"]


def test_archived_version_is_skipped_and_reported_on_every_run(node, minio, old, new, bucket, run):
    versioned_bucket(old, bucket)
    key = "evil\x1b[2J\n"
    archived = put(old, bucket, key)
    put(old, bucket, key)

    def refuses(request):
        is_archived = request.query.get("versionId") == archived
        return refuse(403, "InvalidObjectState") if is_archived else None

    with source_proxy(minio, refuses) as url:
        done = run_import(node, url, minio.variables, "--bucket", bucket)

    assert done.returncode == 1
    assert "[unreadable]" in done.stdout
    assert "evil\\x1b[2J\\n" in done.stdout
    assert "\x1b" not in done.stdout
    assert histories(new, bucket)[key] == histories(old, bucket)[key][:1]
    assert problems(run()) == [("order", key)]


def test_object_that_changes_during_the_import_is_never_mixed(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "changes", "vanishes")

    def races(request):
        if not request.is_listing or "prefix" in request.query:
            return None
        answer = request.forward()
        put(old, bucket, "changes")
        old.delete_object(Bucket=bucket, Key="vanishes")
        return answer

    assert problems(run(through=races)) == [("unreadable", "changes")]
    assert keys_of(new, bucket) == []


def public_read(bucket):
    resource = f"arn:aws:s3:::{bucket}/*"
    return {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": resource}


def put_policy(s3, bucket, *statements):
    policy = {"Version": "2012-10-17", "Statement": statements}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def test_bucket_settings_are_carried_over(node, old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "k")
    put_policy(old, bucket, public_read(bucket))
    old.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRY)
    old.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})

    assert run()["problems"] == run()["problems"] == []

    assert http_status(f"{node.endpoint}/{bucket}/k") == 200
    (rule,) = new.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert rule["Expiration"] == {"Days": 30}
    assert new.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "a", "Value": "b"}]


def test_unsupported_settings_are_reported_and_no_policy_is_widened(node, old, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "k")
    deny = {"Effect": "Deny", "Resource": f"arn:aws:s3:::{bucket}/${{aws:username}}*"}
    put_policy(old, bucket, public_read(bucket), public_read(bucket) | deny)

    def has_website(request):
        document = b"<WebsiteConfiguration><IndexDocument></IndexDocument></WebsiteConfiguration>"
        return with_body(refuse(200, ""), document) if "website" in request.query else None

    website, policy = run(through=has_website)["problems"]

    assert "website" in website["message"]
    assert "policy" in policy["message"]
    assert http_status(f"{node.endpoint}/{bucket}/k") == 403


def test_source_settings_neither_expire_nor_publish_what_clients_wrote(node, old, new, bucket, run):
    for s3, key in ((old, "theirs"), (new, "ours")):
        s3.create_bucket(Bucket=bucket)
        put(s3, bucket, key)
    new.delete_public_access_block(Bucket=bucket)
    put_policy(old, bucket, public_read(bucket))
    old.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRY)

    report = run()

    assert http_status(f"{node.endpoint}/{bucket}/ours") == 403
    assert "Expiration" not in new.head_object(Bucket=bucket, Key="ours")
    assert problems(report) == [("conflict", "")] * 2
    assert keys_of(new, bucket) == ["ours", "theirs"]


def test_restored_objects_count_as_written_by_clients(node, old, new, bucket, run, tmp_path):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "contested")
    new.create_bucket(Bucket="lost")
    put(new, "lost", "contested", "only-here")
    back_up(node, tmp_path / "backup")
    sos_json("restore", tmp_path / "backup", "--bucket", "lost", "--into", bucket, *admin_of(node))

    report = run("--delete")

    assert histories(new, bucket) == histories(new, "lost")
    assert problems(report) == [("conflict", "contested")]


def test_markers_that_are_listed_apart_from_versions_keep_their_place(old, new, bucket, run):
    versioned_bucket(old, bucket)
    put(old, bucket, "deleted", "rewritten", "z")
    for key in ("deleted", "rewritten"):
        old.delete_object(Bucket=bucket, Key=key)
    put(old, bucket, "rewritten")

    def markers_last(request):
        if not request.is_listing:
            return None
        answer, end = request.forward(), b"</ListVersionsResult>"
        marker = re.compile(rb"<DeleteMarker>.*?</DeleteMarker>")
        markers = b"".join(marker.findall(answer.body))
        return with_body(answer, marker.sub(b"", answer.body).replace(end, markers + end))

    assert run(through=markers_last)["problems"] == []
    assert histories(new, bucket) == histories(old, bucket)


def test_bad_input_gets_a_clear_error(node, minio, run):
    wrong = minio.variables | {"AWS_SECRET_ACCESS_KEY": "wrong"}
    for url, keys, words, code, text in (
        (minio.endpoint, wrong, (), 1, "check AWS_ACCESS_KEY_ID"),
        (minio.endpoint, {}, (), 2, "set AWS_ACCESS_KEY_ID"),
        ("minio:9000", minio.variables, (), 2, "is not an S3 endpoint"),
        (minio.endpoint, minio.variables, ("--account", "nobody"), 2, "no account"),
        (minio.endpoint, minio.variables, ("--bucket", "a/b"), 2, "not a valid bucket name"),
    ):
        done = run_import(node, url, keys, *words)
        assert (done.returncode, text in done.stderr) == (code, True), done.stderr
    assert problems(run()) == [("bucket", "")]
