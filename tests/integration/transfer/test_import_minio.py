"""`sos import` from a real MinIO server, directly and through a proxy that misbehaves."""

import gzip
import json
import os
import re
from collections import Counter
from copy import replace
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
from tests.support.s3.source_proxy import (
    refuse,
    source_proxy,
    with_body,
    with_headers,
    without_entries,
)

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
            return replace(request.forward(), sent_bytes=MIB)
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
    assert problems(run("--delete", through=reversed_without_c)) == []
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

    report = run(through=races)

    assert report["problems"] == []
    assert report["comparison"]["totals"]["changed_during_run"] == 1
    assert "import again to copy 1 version ('changes')" in str(report["notes"])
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
    deny = {"Effect": "Deny", "Resource": f"arn:aws:s3:::{bucket}/${{ldap:username}}*"}
    put_policy(old, bucket, public_read(bucket), public_read(bucket) | deny)

    def has_website(request):
        document = b"<WebsiteConfiguration><IndexDocument></IndexDocument></WebsiteConfiguration>"
        return with_body(refuse(200, ""), document) if "website" in request.query else None

    report = run(through=has_website)

    website, policy = report["problems"]
    assert "website" in website["message"]
    assert "policy" in policy["message"]
    assert "--replace policy --allow-more-open" in str(report["notes"])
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
        (minio.endpoint, minio.variables, ("--bucket", "a/b"), 2, "no bucket can have the name"),
        (minio.endpoint, minio.variables, ("--verify", "--delete"), 2, "only compares"),
        (minio.endpoint, minio.variables, ("--deep", "--dry-run"), 2, "use --verify --deep"),
    ):
        done = run_import(node, url, keys, *words)
        assert (done.returncode, text in done.stderr) == (code, True), done.stderr
    assert problems(run()) == [("bucket", "")]


# --- imperfect sources ----------------------------------------------------------------------------
def as_if_later(answer):
    """Move the source's clock on, so that nothing seems to be written during the run."""
    return with_headers(answer, {"date": "Fri, 01 Jan 2100 00:00:00 GMT"})


def test_keys_that_the_version_listing_omits_arrive_with_their_history(old, new, bucket, run):
    versioned_bucket(old, bucket)
    put(old, bucket, "a", "dir/live", "dir/live", "dir/deleted", "never")
    old.delete_object(Bucket=bucket, Key="dir/deleted")

    def omits(request):
        answer = as_if_later(request.forward())
        if "versions" not in request.query:
            return answer
        answer = without_entries(answer, "never")
        return answer if "prefix" in request.query else without_entries(answer, "dir")

    report = run(through=omits)

    assert report["problems"] == []
    assert histories(new, bucket) == histories(old, bucket)
    assert "1 key ('never'), whose older versions cannot be known" in str(report["notes"])


def test_source_without_a_second_listing_gets_a_note(old, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "k")

    def only_versions(request):
        is_plain = request.is_listing and "versions" not in request.query
        return refuse(403, "AccessDenied") if is_plain else None

    report = run(through=only_versions)

    assert (report["problems"], report["comparison"]["totals"]["equal"]) == ([], 1)
    assert "no second listing" in str(report["notes"])


def test_second_read_accepts_contradictions_and_refuses_corruption(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "bad-checksum", "no-if-match", "corrupt", "other-version")
    for key in ("whole-parts", "unstable", "corrupt-parts"):
        put_in_parts(old, bucket, key, [bytes(5 * MIB), b"end"], "CRC32")

    def misbehaves(request):
        key = request.key
        if key in ("whole-parts", "unstable") and request.query.pop("partNumber", None):
            return with_headers(request.forward(), {"x-amz-mp-parts-count": "2"})
        if not request.is_download:
            return None
        if key in ("no-if-match", "corrupt") and "if-match" in request.headers:
            return refuse(412, "PreconditionFailed")
        answer = request.forward()
        changed_headers = {
            "bad-checksum": {"x-amz-checksum-crc32": "AAAAAA=="},
            "other-version": {"etag": '"other"', "x-amz-version-id": "other"},
        }
        if key.startswith("corrupt"):
            return with_body(answer, b"12345678" + answer.body[8:])
        if key == "unstable":
            return with_body(answer, os.urandom(8) + answer.body[8:])
        return with_headers(answer, changed_headers.get(key, {}))

    report = run(through=misbehaves)

    refused = ("corrupt", "corrupt-parts", "other-version", "unstable")
    assert problems(report) == [("unreadable", key) for key in refused]
    assert report["totals"]["verified_by_second_read"] == 3
    assert report["comparison"]["totals"]["missing"] == len(refused)
    intact = {key: one for key, one in histories(old, bucket).items() if key not in refused}
    assert histories(new, bucket) == intact


def test_gzip_body_arrives_from_a_store_that_would_decompress_it(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    old.put_object(Bucket=bucket, Key="k", Body=gzip.compress(bytes(99)), ContentEncoding="gzip")

    def decompresses(request):
        answer = request.forward()
        is_decoded = request.is_download and not request.accepts_gzip
        return with_body(answer, bytes(99)) if is_decoded else answer

    assert run("--deep", through=decompresses)["problems"] == []
    assert histories(new, bucket) == histories(old, bucket)


def test_hidden_key_arrives_once_the_key_above_it_is_deleted(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "a", "a/b")
    assert "MinIO hides `a/b`" in str(run()["notes"])
    assert keys_of(new, bucket) == ["a"]

    old.delete_object(Bucket=bucket, Key="a")

    assert run()["problems"] == []
    assert keys_of(new, bucket) == ["a", "a/b"]


def test_event_hold_is_reported(old, bucket, run):
    old.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    put(old, bucket, "k")

    def holds(request):
        return with_headers(request.forward(), {"x-amz-object-lock-event-hold": "ON"})

    assert problems(run(through=holds)) == [("attribute", "k")]


def test_expired_token_ends_the_run(old, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, *"abc")

    def expired(request):
        return refuse(400, "ExpiredToken") if request.is_download else None

    first, second = run("--bucket", "next", through=expired)["problems"]

    assert "ExpiredToken" in first["message"]
    assert "stopped earlier" in second["message"]


def test_dry_run_names_archived_versions_that_are_not_restored(old, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "archived", "restored")

    def archives(request):
        if request.is_listing:
            answer = request.forward()
            return with_body(answer, answer.body.replace(b"STANDARD", b"GLACIER"))
        return refuse(403, "InvalidObjectState") if request.key == "archived" else None

    assert problems(run("--dry-run", through=archives)) == [("unreadable", "archived")]


def test_unfinished_upload_is_noted_only_for_its_bucket(old, bucket, run):
    for name in (bucket, "uploading"):
        old.create_bucket(Bucket=name)
    old.create_multipart_upload(Bucket="uploading", Key="unfinished")

    notes = run("--bucket", "uploading")["notes"]

    assert [note.partition(":")[0] for note in notes if "unfinished" in note] == ["uploading"]


# --- the comparison -------------------------------------------------------------------------------
def test_final_comparison_finds_what_the_copy_missed(old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "removed", "replaced")
    run()
    put(old, bucket, "copied", "unlisted")
    put(new, bucket, "only-here")
    downloads = []

    def interferes(request):
        if request.is_download:
            downloads.append(request.key)
            new.delete_object(Bucket=bucket, Key="removed")
            put(new, bucket, "replaced")
        answer = as_if_later(request.forward())
        return answer if downloads else without_entries(answer, "unlisted")

    report = run(through=interferes)

    expected = [("different", "replaced"), ("missing", "removed"), ("missing", "unlisted")]
    assert problems(report) == expected
    assert "only SOS has 1 version ('only-here')" in str(report["notes"])


def test_verify_names_every_difference_and_changes_nothing(node, minio, old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "changed", "retagged")
    assert problems(run("--verify")) == [("missing", key) for key in ("", "changed", "retagged")]
    assert error_code(new.head_bucket, Bucket=bucket) == "404"
    run()
    for s3 in (old, new):
        s3.put_object(Bucket=bucket, Key="by-hand", Body=b"same")
    assert run("--verify", "--deep", "--recheck", "--strict")["problems"] == []
    put(old, bucket, "changed", "added")
    put(new, bucket, "only-here")
    tagging = {"TagSet": [{"Key": "a", "Value": "b"}]}
    old.put_object_tagging(Bucket=bucket, Key="retagged", Tagging=tagging)
    before = histories(new, bucket)

    done = run_import(node, minio.endpoint, minio.variables, "--bucket", bucket, "--verify")

    assert done.returncode == 1
    for kind, key in (("different", "changed"), ("missing", "added"), ("extra", "only-here")):
        assert f"[{kind}] {bucket} '{key}'" in done.stdout
    assert "with 4 in SOS: 2 equal, 1 missing, 1 different, 1 only in SOS" in done.stdout
    assert "MinIO hides" in done.stdout
    assert ("different", "retagged") in problems(run("--verify", "--recheck"))
    assert histories(new, bucket) == before


def test_verify_finds_versions_in_another_order(old, new, bucket, run):
    for s3, bodies in ((old, "12"), (new, "21")):
        versioned_bucket(s3, bucket)
        for body in bodies:
            s3.put_object(Bucket=bucket, Key="k", Body=body)

    assert problems(run("--verify")) == [("different", "k")]


def test_deep_comparison_finds_other_bytes_and_a_lost_blob(node, old, bucket, run):
    old.create_bucket(Bucket=bucket)
    put(old, bucket, "differs", "same")
    body = os.urandom(MIB)
    old.put_object(Bucket=bucket, Key="lost", Body=body)
    run()
    files = [path for path in (node.data / "blobs").rglob("*") if path.is_file()]
    (blob,) = [path for path in files if body[:64] in path.read_bytes()]
    blob.unlink()

    def other_bytes(request):
        return with_body(request.forward(), b"123456789") if request.key == "differs" else None

    report = run("--verify", "--deep", through=other_bytes)

    assert problems(report) == [("different", "differs"), ("different", "lost")]
