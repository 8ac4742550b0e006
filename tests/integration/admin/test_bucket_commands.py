"""`sos bucket` against real nodes."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from urllib.parse import quote

import pytest

from tests.support.cluster import shell
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import metric
from tests.support.cluster.operator import (
    error_code,
    http_status,
    post,
    refusal,
    run,
    run_json,
    s3_client,
)
from tests.support.console_client import ConsoleClient


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("buckets"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def s3(node):
    return s3_client(node)


def anonymous_get(node, bucket, key=""):
    return http_status(f"http://127.0.0.1:{node.s3_port}/{bucket}/{quote(key)}")


def put_policy(s3, bucket, *statements):
    policy = {"Version": "2012-10-17", "Id": "mine", "Statement": list(statements)}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    return policy


def statement(bucket, effect, prefix):
    resource = f"arn:aws:s3:::{bucket}/{prefix}*"
    return {"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": resource}


def put_many(s3, bucket, count):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: s3.put_object(Bucket=bucket, Key=f"k{n % 70}"), range(count)))


def test_info_and_list_show_usage(node, s3):
    run_json(node, "bucket", "create", "usage")
    s3.put_bucket_versioning(Bucket="usage", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="usage", Key="a", Body=b"123")
    s3.put_object(Bucket="usage", Key="a", Body=b"12345")
    upload = s3.create_multipart_upload(Bucket="usage", Key="u")["UploadId"]
    s3.upload_part(Bucket="usage", Key="u", UploadId=upload, PartNumber=1, Body=b"12")

    row = run_json(node, "bucket", "show", "usage")

    fields = ("objects", "bytes", "versions", "uploads", "upload_bytes", "versioning")
    assert [row[field] for field in fields] == [1, 8, 1, 1, 2, "enabled"]
    del row["settings"], row["access"]
    assert row in run_json(node, "bucket", "list")
    assert "8 B," in run(node, "bucket", "show", "usage").stdout
    assert "usage" in run(node, "bucket", "list").stdout


def test_info_status_and_metrics_show_what_history_retains(node, s3):
    s3.create_bucket(Bucket="past")
    s3.put_object(Bucket="past", Key="a", Body=b"12345")
    console = ConsoleClient(node).sign_in()
    assert console.s3("PUT", "past", query="sos-snapshots&name=one").status == 200
    assert console.s3("PUT", "past", query="sos-history&keep-s=7200").status == 204
    s3.delete_object(Bucket="past", Key="a")

    shown = run(node, "bucket", "show", "past").stdout
    assert "1, 5 B retained (logical size), keeps every state for 2h" in shown
    assert "history: 1 snapshot, 5 B retained" in run(node, "status").stdout
    assert metric(node, 'sos_bucket_retained_bytes{bucket="past"') == 5
    assert metric(node, 'sos_bucket_snapshots{bucket="past"') == 1


def test_list_spans_pages(node, s3):
    names = [f"page-{number:02}" for number in range(55)]
    for name in names:
        s3.create_bucket(Bucket=name)
    listed = [row["name"] for row in run_json(node, "bucket", "list")]
    assert [name for name in listed if name.startswith("page-")] == names


def test_commands_cover_an_account_without_keys(node):
    run_json(node, "account", "create", "team")
    assert run_json(node, "bucket", "create", "theirs", "--account", "team")["account"] == "team"
    assert run_json(node, "bucket", "public", "theirs")["is_public"]
    theirs = s3_client(node, **run_json(node, "key", "create", "--account", "team"))
    theirs.put_object(Bucket="theirs", Key="a")
    assert anonymous_get(node, "theirs", "a") == 200
    assert "in the account team" in refusal(node, "bucket", "create", "theirs")

    assert run_json(node, "bucket", "delete", "theirs", "--force")["deleted_versions"] == 1
    assert theirs.list_buckets()["Buckets"] == []


def history_of(node, bucket):
    return run_json(node, "bucket", "show", bucket)["history_keep_s"]


def test_create_says_that_history_is_off_and_its_command_works(node):
    done = run(node, "bucket", "create", "forgetful")
    assert done.stdout == "created forgetful in the account root\n"
    assert history_of(node, "forgetful") is None
    advice = re.fullmatch(r"sos: history is off.*`sos (.*) --admin \S+` turns it on\n", done.stderr)
    run_json(node, *advice[1].split())
    assert history_of(node, "forgetful") == 7 * 86400
    assert run(node, "bucket", "create", "scripted", "--json").stderr == ""


def test_create_turns_history_on_for_the_period_of_the_console(node):
    script = (REPOSITORY / "sos/console/static/snapshots/requests.js").read_text()
    days = int(re.search(r"HISTORY_DEFAULT_DAYS = (\d+)", script)[1])
    done = run(node, "bucket", "create", "week", "--history")
    assert done.stdout == f"created week in the account root, with history for {days} days\n"
    assert "history is off" not in done.stderr
    assert history_of(node, "week") == days * 86400
    assert run_json(node, "bucket", "create", "hour", "--keep", "1h")["history_keep_s"] == 3600
    assert history_of(node, "hour") == 3600
    assert "already exists" in refusal(node, "bucket", "create", "week", "--keep", "1h")
    assert history_of(node, "week") == days * 86400


@pytest.mark.parametrize("flags", ["--keep 0s", "--keep soon", "--history --account other"])
def test_create_refuses_impossible_history_before_it_creates(node, flags):
    assert run(node, "bucket", "create", "refused", *flags.split()).exit_code == 2
    assert "no bucket refused" in refusal(node, "bucket", "show", "refused")


def test_create_reports_a_bucket_that_did_not_get_its_history(node, tmp_path):
    statements = [{"Effect": "Allow", "Action": ["sos:AdminBuckets"], "Resource": "*"}]
    policy = tmp_path / "policy.json"
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    run_json(node, "policy", "create", "buckets-only", str(policy))
    key = run_json(node, "user", "create", "creator", "--policy", "buckets-only")

    done = shell.run(
        f"bucket create half --keep 2d --json --admin {node.host}:{node.admin_port}",
        default_port=node.admin_port,
        AWS_ACCESS_KEY_ID=key["access_key"],
        AWS_SECRET_ACCESS_KEY=key["secret_key"],
    )

    assert done.code == 1
    assert json.loads(done.out)["history_keep_s"] is history_of(node, "half") is None
    assert "half exists, but its history may be off; `sos bucket history half --keep 2d" in done.err
    assert "AccessDenied" in done.err


def test_created_bucket_has_the_settings_of_minio_mode(tmp_path):
    with Cluster(tmp_path, count=1, flags=["--s3-compat", "minio"]) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        s3 = s3_client(node)
        s3.create_bucket(Bucket="by-s3")
        run_json(node, "bucket", "create", "by-cli")
        run_json(node, "bucket", "public", "by-cli")
        run_json(node, "bucket", "private", "by-cli")

        for name in ("by-s3", "by-cli"):
            block = s3.get_public_access_block(Bucket=name)["PublicAccessBlockConfiguration"]
            assert [flag for flag in block if block[flag]] == ["IgnorePublicAcls"]
            (rule,) = s3.get_bucket_ownership_controls(Bucket=name)["OwnershipControls"]["Rules"]
            assert rule == {"ObjectOwnership": "ObjectWriter"}


def test_force_deletes_versions_markers_and_uploads_in_batches(node, s3):
    s3.create_bucket(Bucket="full", ObjectLockEnabledForBucket=True)
    put_many(s3, "full", 610)
    s3.delete_object(Bucket="full", Key="k1")
    s3.create_multipart_upload(Bucket="full", Key="u")
    assert "--force" in refusal(node, "bucket", "delete", "full")

    first = post(node, "/buckets/delete", name="full", force=True).body
    assert (first["state"], first["position"]["checked"]) == ("deleting", 611)
    rest = run_json(node, "bucket", "delete", "full", "--force")

    assert first["position"]["deleted"] + rest["deleted_versions"] == 611
    assert error_code(s3.list_objects_v2, Bucket="full") == "NoSuchBucket"

    s3.create_bucket(Bucket="full")
    stale = post(node, "/buckets/delete", name="full", force=True, position=first["position"])
    assert stale.status == 409
    s3.head_bucket(Bucket="full")


@pytest.mark.parametrize("lock", ["GOVERNANCE", "COMPLIANCE", "legal hold"])
def test_force_deletes_nothing_if_a_version_is_locked(node, s3, lock):
    name = lock.lower().replace(" ", "-")
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC) + timedelta(days=1)
    retention = {"ObjectLockMode": lock, "ObjectLockRetainUntilDate": until}
    hold = {"ObjectLockLegalHoldStatus": "ON"}
    s3.put_object(Bucket=name, Key="free")
    s3.put_object(Bucket=name, Key="kept", **(hold if lock == "legal hold" else retention))
    s3.delete_object(Bucket=name, Key="kept")

    message = refusal(node, "bucket", "delete", name, "--force")

    assert all(words in message for words in ("nothing was deleted", lock, "'kept'"))
    assert len(s3.list_object_versions(Bucket=name)["Versions"]) == 2


def test_force_keeps_a_version_that_was_locked_after_the_check(node, s3):
    s3.create_bucket(Bucket="late", ObjectLockEnabledForBucket=True)
    put_many(s3, "late", 610)
    position = post(node, "/buckets/delete", name="late", force=True).body["position"]
    s3.put_object(Bucket="late", Key="z", ObjectLockLegalHoldStatus="ON")

    response = post(node, "/buckets/delete", name="late", force=True, position=position)

    assert response.status == 409
    assert "keeps 1 object" in response.message
    s3.head_object(Bucket="late", Key="z")


def test_public_and_private_preserve_other_statements(node, s3):
    s3.create_bucket(Bucket="site")
    for key in ("img/a", "img/secret/a", "css/a", "other"):
        s3.put_object(Bucket="site", Key=key)
    policy = put_policy(s3, "site", statement("site", "Deny", "img/secret/"))

    for prefix in ("img/", "css/", "img/"):
        row = run_json(node, "bucket", "public", "site", "--prefix", prefix)

    assert row["public_prefixes"] == ["img/", "css/"]
    keys = ("img/a", "css/a", "img/secret/a", "other", "")
    assert [anonymous_get(node, "site", key) for key in keys] == [200, 200, 403, 403, 403]

    assert not run_json(node, "bucket", "private", "site")["is_public"]
    assert anonymous_get(node, "site", "img/a") == 403
    assert json.loads(s3.get_bucket_policy(Bucket="site")["Policy"]) == policy
    block = s3.get_public_access_block(Bucket="site")["PublicAccessBlockConfiguration"]
    assert all(block.values())


@pytest.mark.parametrize("prefix", ["a*/", "a?/", "a${x}/", "a${*}/", 'a"\\é$'])
def test_prefix_is_text(node, s3, prefix):
    s3.create_bucket(Bucket="text")
    s3.put_object(Bucket="text", Key=f"{prefix}k")
    s3.put_object(Bucket="text", Key="ab/k")

    row = run_json(node, "bucket", "public", "text", "--prefix", prefix)
    s3.put_bucket_policy(Bucket="text", Policy=s3.get_bucket_policy(Bucket="text")["Policy"])

    assert row["public_prefixes"] == [prefix]
    assert anonymous_get(node, "text", f"{prefix}k") == 200
    assert anonymous_get(node, "text", "ab/k") == 403
    run_json(node, "bucket", "private", "text")
    assert error_code(s3.get_bucket_policy, Bucket="text") == "NoSuchBucketPolicy"


def test_concurrent_changes_are_all_kept(node, s3):
    s3.create_bucket(Bucket="race")
    prefixes = [f"p{number}/" for number in range(6)]
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda p: post(node, "/buckets/public", name="race", prefix=p), prefixes))
    assert sorted(run_json(node, "bucket", "show", "race")["public_prefixes"]) == prefixes


def test_private_reports_what_is_still_public(node, s3):
    s3.create_bucket(Bucket="open", ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket="open")
    s3.put_bucket_acl(Bucket="open", ACL="public-read")
    put_policy(s3, "open", statement("open", "Allow", "a/") | {"Sid": "Theirs"})

    message = refusal(node, "bucket", "private", "open")

    assert "still public through policy statement 'Theirs', which" in message
    assert anonymous_get(node, "open", "") == 403


def test_public_does_not_activate_a_blocked_statement(node, s3):
    s3.create_bucket(Bucket="dormant")
    s3.delete_public_access_block(Bucket="dormant")
    put_policy(s3, "dormant", statement("dormant", "Allow", ""))
    block = {"RestrictPublicBuckets": True}
    s3.put_public_access_block(Bucket="dormant", PublicAccessBlockConfiguration=block)

    assert "statement 1" in refusal(node, "bucket", "public", "dormant", "--prefix", "a/")
    assert not run_json(node, "bucket", "show", "dormant")["is_public"]


def test_quota_is_set_extended_and_cleared(node, s3):
    s3.create_bucket(Bucket="small")
    run_json(node, "bucket", "quota", "small", "--bytes", "1KiB")
    row = run_json(node, "bucket", "quota", "small", "--objects", "3")
    assert row["quota"] == {"bytes": 1024, "objects": 3}
    assert "0 of 3 objects" in run(node, "bucket", "quota", "small").stdout
    assert error_code(s3.put_object, Bucket="small", Key="a", Body=bytes(1025)) == "QuotaExceeded"

    run_json(node, "bucket", "quota", "small", "--disable")
    s3.put_object(Bucket="small", Key="a", Body=bytes(1025))


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        *(
            ([verb, "absent"], "no bucket absent")
            for verb in ("show", "delete", "public", "private")
        ),
        (["quota", "absent", "--disable"], "no bucket absent"),
        (["create", "Not_A_Name"], "3 to 63"),
        (["create", "orphan", "--account", "nobody"], "no account nobody"),
        (["public", "absent", "--prefix", ""], "--prefix is empty"),
        (["quota", "absent", "--bytes", "lots"], "such as 512MB"),
        (["quota", "absent", "--bytes", "9999999999TB"], "too large"),
        (["quota", "absent", "--objects", "-1"], "whole number"),
        (["quota", "absent", "--objects", "1", "--disable"], "contradicts"),
    ],
)
def test_bad_input_gets_a_clear_message(node, words, expected):
    assert expected in refusal(node, "bucket", *words)


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/buckets", {"name": "UPPER"}),
        ("/buckets", {"name": "x" * 5000}),
        ("/buckets/quota", {"name": "abc", "bytes": 1 << 63}),
        ("/buckets/delete", {"name": "abc", "position": {"bucket_id": "x"}}),
        ("/buckets/public", {"name": "abc", "prefixes": ["a"]}),
    ],
)
def test_malformed_request_is_refused(node, path, body):
    assert post(node, path, **body).status == 400
