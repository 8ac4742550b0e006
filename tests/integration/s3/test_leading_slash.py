"""A bucket that drops leading slashes answers as MinIO does, and keeps its Denies."""

import base64
import hashlib
import json
from functools import partial

import pytest
import urllib3

from sos.cli.transfer import importer
from tests.support.cluster.identity import allow, aws_client, create_user, policy
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import (
    error_code,
    http_status,
    refusal,
    run,
    run_json,
    s3_client,
)
from tests.support.cluster.sites import Site, serving_websites
from tests.support.s3 import transactions as steps
from tests.support.s3.imports import import_report, problems
from tests.support.s3.minio import outcome
from tests.support.s3.raw_client import Credentials, RawClient
from tests.support.s3.raw_requests import ROOT

COMMAND = ("bucket", "drop-leading-slash")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with serving_websites(tmp_path_factory.mktemp("slash")) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(autouse=True)
def _root_keys(monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ROOT_ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", ROOT_SECRET_KEY)


@pytest.fixture
def site(node):
    site = Site(node)
    assert run_json(node, *COMMAND, "enable", site.bucket) == {"drops_leading_slash": True}
    return site


@pytest.fixture
def raw(node):
    with RawClient(node.host, node.s3_port, ROOT) as client:
        yield client


def keys(s3, bucket, **more):
    return [row["Key"] for row in s3.list_objects_v2(Bucket=bucket, **more).get("Contents", [])]


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def drops(node, bucket):
    return run_json(node, "bucket", "show", bucket)["drops_leading_slash"]


def deny(path, **more):
    return allow(["s3:GetObject", "s3:PutObject"], f"arn:aws:s3:::{path}", Effect="Deny", **more)


def add_md5(request, **_):
    digest = hashlib.md5(request.body, usedforsecurity=False).digest()
    request.headers["Content-MD5"] = base64.b64encode(digest).decode()


def answers(s3, bucket):
    """Yield what an application with leading slashes sees."""
    for key in ("/u/a", "///u/b", "/u//c", "/folder/", "/", "//"):
        yield outcome(s3.put_object, Bucket=bucket, Key=key) == "ok"
    s3.put_object(Bucket=bucket, Key="/u/a b", Body=b"spaced")
    yield [read(s3, bucket, key) for key in ("u/a b", "/u/a b", "//u/a b")]
    yield keys(s3, bucket), keys(s3, bucket, Prefix="/u/"), keys(s3, bucket, StartAfter="/u/b")
    for key, source in (("/c1", "u/a"), ("c2", "/u/a"), ("/u/a", "u/a")):
        yield outcome(s3.copy_object, Bucket=bucket, Key=key, CopySource=f"{bucket}/{source}")
    s3.put_object_tagging(
        Bucket=bucket, Key="/c1", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]}
    )
    yield s3.get_object_tagging(Bucket=bucket, Key="c1")["TagSet"]

    started = s3.create_multipart_upload(Bucket=bucket, Key="/parts")
    upload = {"Bucket": bucket, "Key": "//parts", "UploadId": started["UploadId"]}
    part = s3.upload_part_copy(**upload, PartNumber=1, CopySource=f"{bucket}/u/a b")
    yield started["Key"], s3.list_parts(**upload)["Key"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]}
    yield s3.complete_multipart_upload(**upload, MultipartUpload=parts)["Key"]

    for signed in ("form", "/form"):
        form = s3.generate_presigned_post(bucket, signed)
        fields = {**form["fields"], "key": "/form", "file": ("name", b"x")}
        with urllib3.PoolManager() as http:
            yield http.request("POST", form["url"], fields=fields).status
    link = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "/c1"})
    yield http_status(link), http_status(link.replace("//c1", "/c1"))
    public = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/u/*", Principal="*")
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(public, deny(f"{bucket}/u/b", Principal="*")))
    for path in ("/u/a", "%2Fu/a", "/u/b", "/u//b", "/c1"):
        yield http_status(f"{s3.meta.endpoint_url}/{bucket}/{path}")

    s3.delete_object(Bucket=bucket, Key="/c1")
    s3.meta.events.register("before-sign.s3.DeleteObjects", add_md5)
    objects = [{"Key": key} for key in ("/u/a", "/", "//u/b")]
    deleted = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    yield deleted["Deleted"], [error["Key"] for error in deleted["Errors"]], keys(s3, bucket)


def test_requests_are_answered_as_minio_does(site, minio):
    minio.client().create_bucket(Bucket=site.bucket)
    assert list(answers(site.s3, site.bucket)) == list(answers(minio.client(), site.bucket))


def test_each_bucket_has_its_own_setting(node, site, raw):
    plain = Site(node)
    plain.upload("/a", "slash")
    plain.upload("a", "bare")
    site.s3.copy_object(Bucket=site.bucket, Key="/b", CopySource=f"{plain.bucket}//a")
    site.s3.copy_object(Bucket=plain.bucket, Key="/c", CopySource=f"{site.bucket}//b")
    where = {"Bucket": plain.bucket, "Key": "parts"}
    where["UploadId"] = site.s3.create_multipart_upload(**where)["UploadId"]
    site.s3.upload_part_copy(**where, PartNumber=1, CopySource=f"{site.bucket}//b")
    assert read(site.s3, site.bucket, "b") == b"slash"
    assert keys(site.s3, plain.bucket) == ["/a", "/c", "a"]
    assert "a key begins with a slash" in refusal(node, *COMMAND, "enable", plain.bucket)
    odd = b"<LeadingSlashConfiguration><Mode>Keep</Mode></LeadingSlashConfiguration>"
    query = [("sos-leading-slash", "")]
    assert raw.request("PUT", f"/{site.bucket}", query=query, body=odd).code == "MalformedXML"
    assert "slash is dropped" in run(node, "bucket", "show", site.bucket).stdout
    run_json(node, *COMMAND, "disable", site.bucket, "--yes")
    assert run_json(node, *COMMAND, "show", site.bucket) == {"drops_leading_slash": False}
    assert error_code(site.s3.get_object, Bucket=site.bucket, Key="/b") == "NoSuchKey"


def test_transactions_and_renames(site, raw):
    transact = partial(steps.transact, raw, site.bucket)
    assert transact(steps.put("/a"), steps.put("/b")).status == 200
    assert transact(steps.put("c"), conditions=[steps.absent("/a")]).status == 412
    assert transact(steps.put("/c"), steps.delete("c")).code == "InvalidRequest"
    assert transact(steps.move("a", "/a")).code == "InvalidRequest"
    assert transact(steps.put("/")).code == "InvalidArgument"
    assert transact(steps.move("c", "/a"), steps.delete("/b")).status == 200
    assert steps.rename(raw, site.bucket, "/c", "c").code == "InvalidRequest"
    assert steps.rename(raw, site.bucket, "d", f"{site.bucket}//c").status == 200
    assert steps.rename(raw, site.bucket, "/e", "d").status == 200
    assert keys(site.s3, site.bucket) == ["e"]


def test_snapshots_forks_and_websites(node, site, raw):
    site.upload("/docs/index.html", "old")
    site.upload("/404.html", "lost")
    site.snapshot("v1")
    site.upload("/docs/index.html", "new")
    query = [("sos-snapshots", ""), ("key", "/404.html")]
    (snapshot,) = json.loads(raw.request("GET", f"/{site.bucket}", query=query).body)["snapshots"]
    assert read(site.s3, snapshot["alias"], "/docs/index.html") == b"old"
    run_json(node, "bucket", "fork", site.bucket, "forked", "--snapshot", "v1")
    assert read(site.s3, "forked", "/docs/index.html") == b"old"
    site.configure("--error /404.html")
    pages = [site.get(path) for path in ("//docs/", "//docs", "//absent")]
    assert pages == [(200, "new"), (302, "/docs/"), (404, "lost")]


def test_limited_key_is_checked_against_the_stored_key(node, site):
    key = run_json(node, "key", "create", "--bucket", site.bucket, "--prefix", "uploads/")
    s3 = s3_client(node, key["access_key"], key["secret_key"])
    s3.put_object(Bucket=site.bucket, Key="/uploads/a")
    assert error_code(s3.put_object, Bucket=site.bucket, Key="/other") == "AccessDenied"
    objects = [{"Key": "/uploads/a"}, {"Key": "/other"}]
    reply = s3.delete_objects(Bucket=site.bucket, Delete={"Objects": objects})
    assert (reply["Deleted"], reply["Errors"][0]["Key"]) == ([{"Key": "uploads/a"}], "other")


def test_deny_that_arrives_later_is_refused_or_applies(node, site):
    bucket, other = site.bucket, Site(node)
    for key in ("secret/a", "open"):
        site.upload(key, "x")
        other.upload(key, "x")
    denying = policy(deny(f"{bucket}//secret/*", Principal="*"))
    assert (
        error_code(site.s3.put_bucket_policy, Bucket=bucket, Policy=denying) == "InvalidBucketState"
    )
    site.s3.delete_bucket_policy(Bucket=bucket)
    denies = [deny(f"{name}//secret/*") for name in (bucket, other.bucket, "guarded*")]
    _, key = create_user(aws_client(node, "iam"), "ann", allow("*"), *denies)
    ann = aws_client(node, "s3", key)
    for name in ("/secret/a", "secret/a", "//secret//a"):
        for call in (ann.get_object, ann.put_object):
            assert error_code(call, Bucket=bucket, Key=name) == "AccessDenied"
    assert read(ann, bucket, "/open") == read(ann, other.bucket, "secret/a") == b"x"
    credentials = Credentials(access_key=key["AccessKeyId"], secret_key=key["SecretAccessKey"])
    with RawClient(node.host, node.s3_port, credentials) as client:
        query = [("sos-fork", ""), ("target", "copied")]
        assert b"on every key" in client.request("POST", f"/{bucket}", query=query).body
    assert "a Deny" in refusal(node, *COMMAND, "enable", other.bucket)
    assert "a Deny" in refusal(node, *COMMAND, "disable", bucket, "--yes")
    assert "a Deny" in refusal(node, "bucket", "fork", bucket, "guarded-fork")


@pytest.mark.parametrize("effect", ["Deny", "Allow"])
def test_condition_that_arrives_later_covers_the_stored_keys(node, site, effect):
    bucket = site.bucket
    other = Site(node)
    for key in ("secret/a", "open"):
        site.upload(key, "x")
    operator = "StringLike" if effect == "Deny" else "StringNotLike"
    tests = {
        "s3:ListBucket": {"s3:prefix": "/secret/*"},
        "s3:PutObject": {"s3:x-amz-copy-source": f"{bucket}//secret/*"},
    }
    resources = [f"arn:aws:s3:::{name}" for name in (bucket, f"{bucket}/*", other.bucket)]
    limits = [
        allow(action, resources, Effect=effect, Condition={operator: test})
        for action, test in tests.items()
    ]
    granted = allow("*" if effect == "Deny" else "s3:GetObject")
    _, key = create_user(aws_client(node, "iam"), f"user-{effect}", granted, *limits)
    user = aws_client(node, "s3", key)
    for prefix in ("/secret/", "secret/"):
        assert error_code(user.list_objects_v2, Bucket=bucket, Prefix=prefix) == "AccessDenied"
        source = f"{bucket}/{prefix}a"
        code = error_code(user.copy_object, Bucket=bucket, Key="copy", CopySource=source)
        assert code == "AccessDenied"
    user.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}//open")
    assert user.list_objects_v2(Bucket=bucket, Prefix="copy")["KeyCount"] == 1
    assert user.list_objects_v2(Bucket=other.bucket, Prefix="secret/")["KeyCount"] == 0


@pytest.mark.parametrize("holder", ["user", "destination"])
def test_deny_of_a_copy_source_follows_the_setting_of_the_source(node, site, holder):
    plain = Site(node)
    site.upload("secret/a", "x")
    site.upload("open", "x")
    plain.upload("secret/a", "x")
    sources = [f"{name}//secret/*" for name in (site.bucket, plain.bucket)]
    condition = {"StringLike": {"s3:x-amz-copy-source": sources}}
    objects = f"arn:aws:s3:::{plain.bucket}/*"
    limit = allow("s3:PutObject", objects, Effect="Deny", Condition=condition)
    s3 = s3_client(node)
    if holder == "user":
        _, key = create_user(aws_client(node, "iam"), "copier", allow("*"), limit)
        s3 = aws_client(node, "s3", key)
    else:
        s3.put_bucket_policy(Bucket=plain.bucket, Policy=policy(limit | {"Principal": "*"}))
    target = {"Bucket": plain.bucket, "Key": "copy"}
    upload_id = s3.create_multipart_upload(**target)["UploadId"]
    for copy in (s3.copy_object, partial(s3.upload_part_copy, UploadId=upload_id, PartNumber=1)):
        for name in ("/secret/a", "secret/a"):
            assert error_code(copy, CopySource=f"{site.bucket}/{name}", **target) == "AccessDenied"
        copy(CopySource=f"{site.bucket}//open", **target)
        copy(CopySource=f"{plain.bucket}/secret/a", **target)


def test_upload_that_overlaps_the_change_stores_no_unreachable_key(node, raw):
    site = Site(node)
    path = f"/{site.bucket}//a"
    head, body = raw.build("PUT", path, headers={"expect": "100-continue"}, body=b"x" * 70_000)
    raw.send(head)
    assert raw.receive().status == 100
    run_json(node, *COMMAND, "enable", site.bucket)
    raw.send(body)
    assert raw.receive().status == 503
    site.upload("/a", "retried")
    assert keys(site.s3, site.bucket) == ["a"]


def test_setting_survives_a_kill(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        run_json(node, "bucket", "create", "app")
        run_json(node, *COMMAND, "enable", "app")
        s3_client(node).put_object(Bucket="app", Key="a", Body=b"kept")
        node.kill()
        cluster.start()
        assert read(s3_client(node), "app", "/a") == b"kept"


def test_import_turns_the_setting_on_unless_a_deny_prevents_it(node, minio, monkeypatch):
    source = minio.client()
    for bucket in ("slash-free", "slash-denied"):
        source.create_bucket(Bucket=bucket)
        source.put_object(Bucket=bucket, Key="/a", Body=b"x")
    denying = policy(deny("slash-denied//secret/*", Principal="*"))
    source.put_bucket_policy(Bucket="slash-denied", Policy=denying)

    def imported(bucket):
        report = import_report(node, minio.endpoint, minio.variables, bucket)
        assert problems(report) == []
        assert "leading_slash" not in str(report["protection_differences"])
        return drops(node, bucket), "drop-leading-slash enable" in str(report)

    assert imported("slash-free") == (False, False)
    with monkeypatch.context() as patch:
        patch.setattr(importer, "Options", partial(importer.Options, drops_leading_slash=True))
        assert imported("slash-free") == imported("slash-free") == (True, False)
        assert imported("slash-denied") == (False, True)
    assert imported("slash-free") == (True, False)
