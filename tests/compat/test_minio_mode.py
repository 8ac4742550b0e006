"""``--s3-compat minio``, location constraints, and the hints in the default mode's errors."""

import contextlib
import functools
import itertools
import json
from functools import partial

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from sos.s3.settings import S3Settings
from tests.support.cluster.encryption import sse_c
from tests.support.s3 import endpoint as s3_single
from tests.support.s3.boto3_calls import refused
from tests.support.s3.bucket_settings import ENFORCED, WRITER, policy
from tests.support.s3.compat_site import Site, anonymous
from tests.support.s3.raw_client import Credentials

AWS = S3Settings()
ANY_REGION = S3Settings(any_region=True)
MINIO = S3Settings(
    minio_compat=True, superset=True, opens_new_buckets=True, ignores_public_acls=True
)
ORIGIN = "http://localhost:3000"
SSE_C = sse_c(b"k" * 32)
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def start(tmp_path_factory):
    """Returns a site with the given settings, a boto3 client and a new bucket."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def serve(settings):
            data = tmp_path_factory.mktemp("site")
            endpoint = stack.enter_context(s3_single.serve(data, settings=settings))
            keys = Credentials(access_key=s3_single.ACCESS_KEY, secret_key=s3_single.SECRET_KEY)
            site = Site(urls=[f"http://127.0.0.1:{endpoint.port}"], credentials=keys)
            s3 = boto3.client(
                "s3",
                endpoint_url=site.url(),
                aws_access_key_id=keys.access_key,
                aws_secret_access_key=keys.secret_key,
                region_name=settings.region,
                config=Config(signature_version="s3v4", retries={"max_attempts": 0}),
            )
            return site, stack.enter_context(contextlib.closing(s3))

        def with_bucket(settings):
            site, s3 = serve(settings)
            return site, s3, site.new_bucket()

        yield with_bucket


def preflight(site, path, origin=ORIGIN):
    headers = {
        "Origin": origin,
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "Authorization,x-amz-date",
    }
    return anonymous(site, "OPTIONS", path, headers)


def create_in(s3, constraint):
    name = f"located-{next(NUMBERS)}"
    s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": constraint})
    return name


def message(call):
    return refused(call)[2]["Message"]


# --- CORS -----------------------------------------------------------------------------------------
def test_preflight_passes_without_rules(start):
    site, _, bucket = start(MINIO)
    for path in (f"/{bucket}/k", f"/{bucket}", "/not-created-yet", "/"):
        response = preflight(site, path)
        assert (response.status, response.header("access-control-allow-origin")) == (200, ORIGIN)
        assert response.header("access-control-allow-credentials") == "true"
        assert response.header("access-control-allow-headers") == "authorization, x-amz-date"
        assert "PUT" in response.header("access-control-allow-methods")


def test_responses_and_errors_carry_cors_headers_without_rules(start):
    site, _, bucket = start(MINIO)
    origin = {"Origin": ORIGIN}
    with site.client() as client:
        responses = [
            client.request("PUT", f"/{bucket}/k", body=b"x", headers=origin),
            client.request("GET", "/", headers=origin),
            client.request("GET", f"/{bucket}/missing", headers=origin),
            client.request("GET", "/no-such-bucket/k", headers=origin),
            anonymous(site, "GET", f"/{bucket}/k", origin),
        ]
        assert client.request("GET", f"/{bucket}/k").header("access-control-allow-origin") is None
    assert [response.status for response in responses] == [200, 200, 404, 404, 403]
    for response in responses:
        assert response.header("access-control-allow-origin") == ORIGIN
        assert "ETag" in response.header("access-control-expose-headers")
        assert "Origin" in response.header("vary")


def test_own_cors_rules_replace_the_default(start):
    site, s3, bucket = start(MINIO)
    rule = {"AllowedOrigins": ["https://app"], "AllowedMethods": ["PUT"], "AllowedHeaders": ["*"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    assert preflight(site, f"/{bucket}/k", "https://app").status == 200
    assert preflight(site, f"/{bucket}/k").status == 403
    response = anonymous(site, "GET", f"/{bucket}/k", {"Origin": ORIGIN})
    assert response.header("access-control-allow-origin") is None
    s3.delete_bucket_cors(Bucket=bucket)
    assert preflight(site, f"/{bucket}/k").status == 200
    assert refused(partial(s3.get_bucket_cors, Bucket=bucket))[0] == "NoSuchCORSConfiguration"


def test_rejected_preflight_has_the_same_hint_for_every_bucket(start):
    site, s3, bucket = start(AWS)
    with_rules = site.new_bucket()
    rule = {"AllowedOrigins": ["https://app"], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(Bucket=with_rules, CORSConfiguration={"CORSRules": [rule]})
    responses = [preflight(site, f"/{name}/k") for name in (bucket, with_rules, "no-such-bucket")]
    assert {response.status for response in responses} == {403}
    (text,) = {response.xml().findtext("Message") for response in responses}
    assert "PutBucketCors" in text
    assert "--s3-compat minio" in text


# --- regions --------------------------------------------------------------------------------------
def test_minio_mode_accepts_the_constraint_us_east_1(start):
    _, s3, _ = start(MINIO)
    s3.head_bucket(Bucket=create_in(s3, "us-east-1"))
    assert refused(partial(create_in, s3, "eu-west-1"))[0] == "InvalidLocationConstraint"


@pytest.mark.parametrize("constraint", ["us-east-1", "eu-west-1", "auto"])
def test_every_region_name_is_an_alias_of_the_cluster(start, constraint):
    _, s3, _ = start(ANY_REGION)
    name = create_in(s3, constraint)
    assert s3.get_bucket_location(Bucket=name)["LocationConstraint"] is None
    (listed,) = s3.list_buckets(BucketRegion=constraint, Prefix=name)["Buckets"]
    assert (listed["Name"], listed["BucketRegion"]) == (name, constraint)


def test_fixed_region_refuses_other_constraints_with_a_hint(start):
    _, s3, _ = start(AWS)
    for constraint in ("us-east-1", "eu-west-1"):
        code, status, error = refused(partial(create_in, s3, constraint))
        assert (code, status) == ("InvalidLocationConstraint", 400)
        assert "--s3-any-region" in error["Message"]
    assert s3.list_buckets(BucketRegion="eu-west-1")["Buckets"] == []


# --- owners ---------------------------------------------------------------------------------------
@pytest.mark.parametrize("settings", [AWS, MINIO], ids=["aws", "minio"])
def test_owners_have_a_display_name_only_in_minio_mode(start, settings):
    _, s3, bucket = start(settings)
    key = "<ID>abc</ID>"
    target = {"Bucket": bucket, "Key": key}
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.delete_object(**target)
    s3.put_object(**target)
    upload_id = s3.create_multipart_upload(**target)["UploadId"]
    versions = s3.list_object_versions(Bucket=bucket)
    upload = s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0]
    parts = s3.list_parts(**target, UploadId=upload_id)
    acls = [s3.get_bucket_acl(Bucket=bucket), s3.get_object_acl(**target)]
    listed = s3.list_objects(Bucket=bucket)["Contents"][0]
    owned = [
        *(s3.list_buckets(), listed, upload, parts, *acls),
        *(versions["Versions"][0], versions["DeleteMarkers"][0]),
        s3.list_objects_v2(Bucket=bucket, FetchOwner=True)["Contents"][0],
    ]
    accounts = [each["Owner"] for each in owned] + [upload["Initiator"], parts["Initiator"]]
    accounts += [acl["Grants"][0]["Grantee"] for acl in acls]
    (name,) = {account.get("DisplayName") for account in accounts}
    assert bool(name) is settings.minio_compat
    assert listed["Key"] == key
    acl = {"Owner": acls[0]["Owner"], "Grants": acls[0]["Grants"]}
    s3.put_bucket_acl(Bucket=bucket, AccessControlPolicy=acl)


# --- documents ------------------------------------------------------------------------------------
def test_minio_spellings_of_documents_need_minio_mode(start):
    def calls(settings):
        _, s3, bucket = start(settings)
        rules = {"Rules": [{"Status": "Enabled", "Expiration": {"Days": 1}}]}  # without a Filter
        text = policy(bucket, Effect="Deny").replace('{"Version"', '{"ID": "a", "Version"')
        return (
            partial(
                s3.put_bucket_lifecycle_configuration, Bucket=bucket, LifecycleConfiguration=rules
            ),
            partial(s3.put_bucket_policy, Bucket=bucket, Policy=text),
        )

    for call in calls(AWS):
        assert "--s3-compat minio" in message(call)
    for call in calls(MINIO):
        call()


@pytest.mark.parametrize(("settings", "status"), [(AWS, 204), (MINIO, 200)], ids=["aws", "minio"])
def test_status_of_put_bucket_tagging(start, settings, status):
    _, s3, bucket = start(settings)
    done = s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    assert done["ResponseMetadata"]["HTTPStatusCode"] == status


# --- public access --------------------------------------------------------------------------------
def test_new_bucket_accepts_public_acls_and_policies_in_minio_mode(start):
    site, s3, bucket = start(MINIO)
    s3.put_object(Bucket=bucket, Key="public", Body=b"a", ACL="public-read")
    s3.put_object(Bucket=bucket, Key="private", Body=b"b")
    assert anonymous(site, "GET", f"/{bucket}/public").status == 403
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket))
    assert anonymous(site, "GET", f"/{bucket}/private").body == b"b"
    s3.delete_bucket_policy(Bucket=bucket)
    s3.delete_public_access_block(Bucket=bucket)
    assert anonymous(site, "GET", f"/{bucket}/public").body == b"a"
    assert anonymous(site, "GET", f"/{bucket}/private").status == 403


def test_following_the_hints_resolves_the_errors(start):
    _, s3, bucket = start(AWS)
    put_object = partial(s3.put_object, Bucket=bucket, Key="k", ACL="public-read")
    put_acl = partial(s3.put_bucket_acl, Bucket=bucket, ACL="public-read")
    put_policy = partial(s3.put_bucket_policy, Bucket=bucket, Policy=policy(bucket))
    for call in (put_object, put_acl):
        assert "PutBucketOwnershipControls" in message(call)
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=WRITER)
    create = partial(s3.create_bucket, Bucket="public-from-the-start", ACL="public-read")
    for call in (put_object, put_acl, put_policy, create):
        assert "DeletePublicAccessBlock" in message(call)
        assert "--s3-new-bucket-acl open" in message(call)
    s3.delete_public_access_block(Bucket=bucket)
    for call in (put_object, put_acl, put_policy):
        call()
    enforce = partial(s3.put_bucket_ownership_controls, Bucket=bucket, OwnershipControls=ENFORCED)
    assert "PutBucketAcl" in message(enforce)
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    enforce()


def test_only_the_owner_sees_the_cause_of_a_denial(start):
    site, s3, bucket = start(AWS)
    denying = site.new_bucket()
    s3.put_bucket_policy(Bucket=denying, Policy=policy(denying, "s3:PutObject", Effect="Deny"))
    assert "DeleteBucketPolicy" in message(partial(s3.put_object, Bucket=denying, Key="k"))
    acl = {"x-amz-acl": "public-read"}
    for name in (bucket, denying, "no-such-bucket"):
        for response in (
            anonymous(site, "PUT", f"/{name}/k", acl),
            anonymous(site, "PUT", f"/{name}?acl", acl),
            anonymous(site, "PUT", f"/{name}?policy", body=policy(name).encode()),
        ):
            assert (response.status, response.xml().findtext("Message")) == (403, "Access Denied")


@contextlib.contextmanager
def sending(s3, name, value):
    """Add a header to every request."""

    def add(request, **_):
        request.headers[name] = value

    s3.meta.events.register("before-sign.s3", add)
    try:
        yield
    finally:
        s3.meta.events.unregister("before-sign.s3", add)


@pytest.mark.parametrize("operation", ["put", "copy", "complete"])
def test_write_with_if_none_match_and_an_etag(start, operation):
    _, s3, bucket = start(MINIO)
    at = {"Bucket": bucket, "Key": "k"}
    etag = s3.put_object(**at, Body=b"old")["ETag"]
    if operation == "put":
        write = partial(s3.put_object, **at, Body=b"new")
    elif operation == "copy":
        s3.put_object(Bucket=bucket, Key="source", Body=b"new")
        write = partial(s3.copy_object, **at, CopySource=f"{bucket}/source")
    else:
        upload = at | {"UploadId": s3.create_multipart_upload(**at)["UploadId"]}
        part = s3.upload_part(**upload, PartNumber=1, Body=b"new")
        parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
        write = partial(s3.complete_multipart_upload, **upload, MultipartUpload=parts)

    with pytest.raises(ClientError, match="PreconditionFailed"):
        write(IfNoneMatch=etag)
    assert s3.get_object(**at)["Body"].read() == b"old"
    write(IfNoneMatch='"other"')
    assert s3.get_object(**at)["Body"].read() == b"new"


def test_an_etag_does_not_satisfy_a_policy_that_forbids_overwrites(start):
    _, s3, bucket = start(MINIO)
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:PutObject",
        "Resource": f"arn:aws:s3:::{bucket}/*",
        "Condition": {"Null": {"s3:if-none-match": "true"}},
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [statement]}))
    s3.put_object(Bucket=bucket, Key="k", IfNoneMatch="*")
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.put_object(Bucket=bucket, Key="k", IfNoneMatch='"other"')


def test_sse_s3_header_is_accepted_on_a_listing_and_a_delete(start):
    _, s3, bucket = start(MINIO)
    for key in "ab":
        s3.put_object(Bucket=bucket, Key=key)
    with sending(s3, "x-amz-server-side-encryption", "AES256"):
        s3.delete_object(Bucket=bucket, Key="a")
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "b"}]})
        assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
        with pytest.raises(ClientError, match="NotImplemented"):
            s3.create_bucket(Bucket="not-encrypted")


def test_listen_action_is_accepted_beside_the_action_that_implies_it(start):
    _, s3, bucket = start(MINIO)

    def allow(*actions):
        resource = f"arn:aws:s3:::{bucket}"
        statement = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resource}
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [statement]}))

    with pytest.raises(ClientError, match="s3:ListBucket"):
        allow("s3:ListenBucketNotification")
    allow("s3:ListBucket", "s3:ListenBucketNotification")
    stored = json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])
    assert stored["Statement"][0]["Action"] == ["s3:ListBucket"]


@pytest.mark.parametrize("settings", [AWS, MINIO])
def test_other_tigris_extensions_are_refused(start, settings):
    _, s3, bucket = start(settings)
    create = partial(s3.create_bucket, Bucket="fork")
    for name, value, call in (
        ("Fork-Source-Bucket-Snapshot", "1", create),
        ("Fork", bucket, s3.list_buckets),
        ("Snapshot", "true", partial(s3.delete_bucket, Bucket=bucket)),
        ("Snapshot-Version", "1", partial(s3.delete_object, Bucket=bucket, Key="k")),
        ("Soft-Delete", "true", partial(s3.delete_object, Bucket=bucket, Key="k")),
    ):
        with sending(s3, f"X-Tigris-{name}", value), pytest.raises(ClientError, match="NotImpl"):
            call()
    with sending(s3, "X-Tigris-Snapshot-Version", ""), pytest.raises(ClientError, match="Invalid"):
        s3.delete_bucket(Bucket=bucket)
    with sending(s3, "X-Tigris-Consistent", "true"):
        s3.head_bucket(Bucket=bucket)


def upload_with_customer_key(s3, bucket, **more):
    at = {"Bucket": bucket, "Key": "k"}
    at["UploadId"] = s3.create_multipart_upload(**at, **SSE_C, **more)["UploadId"]
    part = s3.upload_part(**at, **SSE_C, PartNumber=1, Body=b"hello", ChecksumAlgorithm="SHA256")
    return at, {"PartNumber": 1, "ETag": part["ETag"], "ChecksumSHA256": part["ChecksumSHA256"]}


def test_sse_c_upload_with_a_checksum_needs_its_key(start):
    _, s3, bucket = start(MINIO)
    at, part = upload_with_customer_key(s3, bucket, ChecksumAlgorithm="SHA256")
    complete = partial(s3.complete_multipart_upload, MultipartUpload={"Parts": [part]})
    for call in (s3.list_parts, complete):
        with pytest.raises(ClientError, match="InvalidRequest"):
            call(**at)
    assert s3.list_parts(**at, **SSE_C)["Parts"][0]["ChecksumSHA256"] == part["ChecksumSHA256"]
    assert "ChecksumSHA256" in complete(**at, **SSE_C)


def test_other_sse_c_upload_shows_no_digest_without_its_key(start):
    _, s3, bucket = start(MINIO)
    at, part = upload_with_customer_key(s3, bucket)
    del part["ChecksumSHA256"]
    assert part["ETag"] != s3.put_object(Bucket=bucket, Key="clear", Body=b"hello")["ETag"]
    complete = partial(s3.complete_multipart_upload, **at, MultipartUpload={"Parts": [part]})
    wrong_key = sse_c(b"w" * 32)
    for answer in (s3.list_parts(**at)["Parts"][0], complete(), complete(**wrong_key)):
        assert not [name for name in answer if name.startswith("Checksum")]
