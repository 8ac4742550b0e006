"""SSE-S3, SSE-C and default encryption as boto3 sees them, on real nodes."""

import hashlib
import itertools
import json
import os
import ssl
import urllib.parse
import zlib

import boto3
import pytest
import urllib3
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support.cluster.encryption import KEY, OTHER_KEY, SSE, b64, key_headers, sse_c
from tests.support.cluster.nodes import (
    MASTER_KEY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
)
from tests.support.cluster.operator import refusal, run, run_json
from tests.support.s3.raw_client import Credentials, RawClient, Signer
from tests.support.s3.tls import make_certificate

MIB = 1 << 20
SSE_S3 = {"ServerSideEncryption": "AES256"}
DEFAULT_RULE = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
CREDENTIALS = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
NAMES = itertools.count()


WRITE = {"clear": {}, "sse-s3": SSE_S3, "sse-c": sse_c(KEY)}
READ = {"clear": {}, "sse-s3": {}, "sse-c": sse_c(KEY)}
SOURCE = {mode: {f"CopySource{k}": v for k, v in READ[mode].items()} for mode in READ}


def mode_of(response):
    if "SSECustomerAlgorithm" in response:
        assert "ServerSideEncryption" not in response
        assert response["SSECustomerKeyMD5"]
        return "sse-c"
    return {None: "clear", "AES256": "sse-s3"}[response.get("ServerSideEncryption")]


def failure(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    response = raised.value.response
    return response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]["Code"]


def client_of(node, certificate=None, secret_key=ROOT_SECRET_KEY, signature="s3v4"):
    return boto3.client(
        "s3",
        endpoint_url=f"{'https' if certificate else 'http'}://127.0.0.1:{node.s3_port}",
        aws_access_key_id=ROOT_ACCESS_KEY,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        verify=str(certificate) if certificate else True,
        config=Config(
            signature_version=signature,
            s3={"addressing_style": "path"},
            retries={"total_max_attempts": 1},
        ),
    )


def configure(s3, bucket, rule=DEFAULT_RULE):
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})


def upload_parts(s3, target, mode, bodies):
    """Return the responses of all requests of a multipart upload."""
    created = s3.create_multipart_upload(**target, **WRITE[mode])
    upload = {**target, "UploadId": created["UploadId"], **READ[mode]}
    parts = [s3.upload_part(**upload, PartNumber=n, Body=b) for n, b in enumerate(bodies, 1)]
    listed = s3.list_parts(**upload)["Parts"]
    assert [part["Size"] for part in listed] == [len(body) for body in bodies]
    return [created, *parts, complete(s3, upload, [part["ETag"] for part in parts])]


def complete(s3, upload, etags):
    parts = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
    return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    return make_certificate(tmp_path_factory.mktemp("tls"))[0]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, certificate):
    flags = ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(certificate.parent / "key.pem")]
    flags += ["--log-level", "debug"]
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path_factory.mktemp("sse"), flags=flags, environment=environment) as cluster:
        cluster.start()
        cluster.wait_in_sync()
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster, certificate):
    return client_of(cluster.nodes[0], certificate)


@pytest.fixture(scope="module")
def other(cluster, certificate):
    """A client of a second node."""
    return client_of(cluster.nodes[1], certificate)


@pytest.fixture(scope="module")
def http(certificate):
    with urllib3.PoolManager(ca_certs=str(certificate), retries=False) as pool:
        yield pool


@pytest.fixture
def raw(cluster, certificate):
    tls = ssl.create_default_context(cafile=str(certificate))
    with RawClient("127.0.0.1", cluster.nodes[0].s3_port, CREDENTIALS, tls=tls) as client:
        yield client


@pytest.fixture
def bucket(s3):
    name = f"sse-{next(NAMES)}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def target(bucket):
    return {"Bucket": bucket, "Key": "k"}


@pytest.fixture(scope="module")
def keyless(tmp_path_factory):
    """One node without a master key or TLS, which trusts a proxy on loopback."""
    flags = ["--trusted-proxies", "127.0.0.1"]
    with Cluster(tmp_path_factory.mktemp("keyless"), count=1, flags=flags) as cluster:
        cluster.start()
        client_of(cluster.nodes[0]).create_bucket(Bucket="plain")
        yield cluster.nodes[0]


# --- objects --------------------------------------------------------------------------------------
@pytest.mark.parametrize("size", [0, 100, 200_000])
@pytest.mark.parametrize("mode", WRITE)
def test_object_reads_back_through_another_node(s3, other, target, mode, size):
    body = os.urandom(size)
    written = s3.put_object(**target, Body=body, **WRITE[mode])
    read = other.get_object(**target, ChecksumMode="ENABLED", **READ[mode])
    head = other.head_object(**target, **READ[mode])
    assert read["Body"].read() == body
    assert {mode_of(each) for each in (written, read, head)} == {mode}
    assert read["ChecksumCRC32"] == written["ChecksumCRC32"] == b64(zlib.crc32(body).to_bytes(4))
    assert head["ETag"] == written["ETag"]
    assert (hashlib.md5(body).hexdigest() in head["ETag"]) == (mode != "sse-c")
    sizes = other.get_object_attributes(**target, ObjectAttributes=["ObjectSize"], **READ[mode])
    assert sizes["ObjectSize"] == head["ContentLength"] == size
    if size:
        part = other.get_object(**target, Range=f"bytes=7-{size // 2}", **READ[mode])
        assert part["Body"].read() == body[7 : size // 2 + 1]


@pytest.mark.parametrize("mode", ["sse-s3", "sse-c"])
def test_multipart_upload_reports_its_encryption_in_every_response(s3, other, target, mode):
    bodies = [os.urandom(5 * MIB), b"tail"]
    assert {mode_of(each) for each in upload_parts(s3, target, mode, bodies)[:-1]} == {mode}
    assert other.get_object(**target, **READ[mode])["Body"].read() == b"".join(bodies)
    last = other.get_object(**target, PartNumber=2, **READ[mode])
    assert (mode_of(last), last["Body"].read()) == (mode, b"tail")


def test_completion_reports_sse_s3_also_when_it_is_repeated(s3, target):
    created, part, done = upload_parts(s3, target, "sse-s3", [b"only"])
    again = complete(s3, {**target, "UploadId": created["UploadId"]}, [part["ETag"]])
    assert mode_of(done) == mode_of(again) == "sse-s3"


@pytest.mark.parametrize("shape", ["inline", "blob", "multipart"])
@pytest.mark.parametrize("source_mode", WRITE)
def test_copies_between_all_modes(s3, other, target, source_mode, shape):
    body = os.urandom(100 if shape == "inline" else 150_000)
    if shape == "multipart":
        upload_parts(s3, target, source_mode, [body])
    else:
        s3.put_object(**target, Body=body, **WRITE[source_mode])
    source = {"CopySource": target, **SOURCE[source_mode]}
    for mode in WRITE:
        copy = {**target, "Key": mode}
        expected = "sse-s3" if mode == "clear" and source_mode != "clear" else mode
        assert mode_of(s3.copy_object(**copy, **source, **WRITE[mode])) == expected
        read = other.get_object(**copy, **READ[mode])
        assert (mode_of(read), read["Body"].read()) == (expected, body)

        upload = {**copy, "UploadId": s3.create_multipart_upload(**copy, **WRITE[mode])["UploadId"]}
        span = {"CopySourceRange": f"bytes=3-{len(body) - 2}"}
        if (source_mode, mode) == ("sse-s3", "clear"):
            refusal = failure(s3.upload_part_copy, **upload, PartNumber=1, **span, **source)
            assert refusal == (400, "InvalidRequest")
            continue
        part = s3.upload_part_copy(**upload, PartNumber=1, **span, **source, **READ[mode])
        assert mode_of(part) == mode
        complete(s3, upload, [part["CopyPartResult"]["ETag"]])
        assert other.get_object(**copy, **READ[mode])["Body"].read() == body[3:-1]


def test_copy_onto_itself_changes_the_key_and_versions_keep_theirs(s3, bucket, target):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    first = s3.put_object(**target, Body=b"secret", **sse_c(KEY))["VersionId"]
    s3.copy_object(**target, CopySource=target, **SOURCE["sse-c"], **sse_c(OTHER_KEY))
    assert s3.get_object(**target, **sse_c(OTHER_KEY))["Body"].read() == b"secret"
    assert s3.get_object(**target, VersionId=first, **sse_c(KEY))["Body"].read() == b"secret"
    assert failure(s3.get_object, **target, **sse_c(KEY)) == (403, "AccessDenied")


# --- refusals -------------------------------------------------------------------------------------
@pytest.mark.parametrize("body", [b"", b"small"])
@pytest.mark.parametrize(
    ("mode", "key", "expected"),
    [
        ("sse-c", {}, (400, "InvalidRequest")),
        ("sse-c", sse_c(OTHER_KEY), (403, "AccessDenied")),
        ("sse-s3", sse_c(KEY), (400, "InvalidRequest")),
        ("clear", sse_c(KEY), (400, "InvalidRequest")),
    ],
)
def test_read_needs_exactly_the_key_of_the_object(s3, target, body, mode, key, expected):
    etag = s3.put_object(**target, Body=body, **WRITE[mode])["ETag"]
    assert failure(s3.get_object, **target, **key) == expected
    assert failure(s3.get_object, **target, IfNoneMatch=etag, **key) == expected
    assert failure(s3.head_object, **target, **key)[0] == expected[0]
    assert failure(s3.get_object_attributes, **target, ObjectAttributes=["ETag"], **key) == expected
    copy = {**target, "Key": "copy"}
    source = {"CopySource": target, **{f"CopySource{name}": value for name, value in key.items()}}
    assert failure(s3.copy_object, **copy, **source) == expected
    upload = s3.create_multipart_upload(**copy)["UploadId"]
    assert failure(s3.upload_part_copy, **copy, UploadId=upload, PartNumber=1, **source) == expected


@pytest.mark.parametrize(
    ("mode", "key"), [("sse-c", {}), ("sse-c", sse_c(OTHER_KEY)), ("clear", sse_c(KEY))]
)
def test_part_needs_the_key_of_its_upload(s3, target, mode, key):
    upload = {**target, "UploadId": s3.create_multipart_upload(**target, **WRITE[mode])["UploadId"]}
    invalid = (400, "InvalidRequest")
    assert failure(s3.upload_part, **upload, PartNumber=1, Body=b"x", **key) == invalid
    assert "Parts" not in s3.list_parts(**upload)
    if key:
        etag = s3.upload_part(**upload, PartNumber=1, Body=b"x", **READ[mode])["ETag"]
        assert failure(s3.list_parts, **upload, **key) == invalid
        assert failure(complete, s3=s3, upload=upload | key, etags=[etag]) == invalid


@pytest.mark.parametrize(
    ("change", "code", "text"),
    [
        ({"-customer-algorithm": ""}, "InvalidArgument", "valid encryption algorithm"),
        ({"-customer-algorithm": "DES"}, "InvalidEncryptionAlgorithmError", "AES256"),
        ({"-customer-key": ""}, "InvalidArgument", "appropriate secret key"),
        ({"-customer-key": b64(KEY) + "!"}, "InvalidArgument", "improperly encoded"),
        ({"-customer-key": b64(KEY + b"x")}, "InvalidArgument", "invalid for the specified"),
        ({"-customer-key-md5": ""}, "InvalidArgument", "client calculated MD5"),
        ({"-customer-key-md5": b64(bytes(16))}, "InvalidArgument", "did not match"),
        ({"": "AES256"}, "InvalidArgument", "incompatible"),
        ({"": "rot13"}, "InvalidArgument", "not supported"),
        ({"": "aws:kms"}, "InvalidArgument", "incompatible"),
        ({"-aws-kms-key-id": "id"}, "InvalidArgument", "requires HTTP header"),
    ],
)
def test_invalid_headers_store_nothing(raw, bucket, change, code, text):
    headers = key_headers() | {SSE + suffix: value for suffix, value in change.items()}
    document = raw.request("PUT", f"/{bucket}/k", headers=headers, body=b"x").body.decode()
    assert f"<Code>{code}</Code>" in document
    assert text in document
    assert b64(KEY)[:40] not in document
    assert raw.request("HEAD", f"/{bucket}/k").status == 404


def test_read_refuses_the_sse_s3_header(raw, bucket):
    assert raw.request("GET", f"/{bucket}/k", headers={SSE: "AES256"}).status == 400


def test_sse_s3_without_a_master_key_names_the_setting(keyless):
    s3, target = client_of(keyless), {"Bucket": "plain", "Key": "k"}
    for call in (
        lambda: s3.put_object(**target, **SSE_S3),
        lambda: s3.create_multipart_upload(**target, **SSE_S3),
        lambda: configure(s3, "plain"),
    ):
        with pytest.raises(ClientError, match=r"NotImplemented.*--master-key-file"):
            call()
    assert "--master-key-file" in refusal(keyless, "encryption", "enable")
    assert mode_of(s3.put_object(**target)) == "clear"


def test_customer_key_needs_https_which_a_trusted_proxy_may_provide(keyless):
    with RawClient("127.0.0.1", keyless.s3_port, CREDENTIALS) as raw:
        refused = raw.request("PUT", "/plain/c", headers=key_headers(), body=b"x")
        assert (refused.status, b"secure connection" in refused.body) == (400, True)
        proxied = key_headers() | {"x-forwarded-for": "127.0.0.2", "x-forwarded-proto": "https"}
        assert raw.request("PUT", "/plain/c", headers=proxied, body=b"x").status == 200
        assert raw.request("GET", "/plain/c", headers=proxied).body == b"x"
        source = {k.replace("amz-", "amz-copy-source-"): v for k, v in key_headers().items()}
        copied = raw.request("PUT", "/plain/d", headers={"x-amz-copy-source": "plain/c", **source})
        assert b"secure connection" in copied.body


# --- forms and presigned URLs ---------------------------------------------------------------------
def post_form(http, s3, target, fields, sent=None):
    conditions = [{name: value} for name, value in fields.items()]
    form = s3.generate_presigned_post(**target, Fields=dict(fields), Conditions=conditions)
    parts = {**form["fields"], **(sent or {}), "file": ("name", b"from a form")}
    return http.request("POST", form["url"], fields=parts)


@pytest.mark.parametrize(
    ("mode", "fields"), [("sse-s3", {SSE: "AES256"}), ("sse-c", key_headers())]
)
def test_form_fields_encrypt_if_the_policy_covers_them(http, s3, target, mode, fields):
    assert post_form(http, s3, target, {}, sent=fields).status == 403
    response = post_form(http, s3, target, fields)
    assert (response.status, response.headers[next(iter(fields))]) == (204, "AES256")
    read = s3.get_object(**target, **READ[mode])
    assert (mode_of(read), read["Body"].read()) == (mode, b"from a form")


def test_presigned_url_takes_the_key_from_headers_or_from_its_query(http, s3, bucket, target):
    url = s3.generate_presigned_url("put_object", {**target, **sse_c(KEY)})
    assert http.request("PUT", url, headers=key_headers(), body=b"signed").status == 200
    host = urllib.parse.urlsplit(url).netloc

    def with_query(method, parameters):
        signed = Signer(CREDENTIALS).presign(method, host, f"/{bucket}/k", [*parameters.items()])
        return http.request(method, f"https://{host}{signed}", body=b"")

    assert with_query("GET", key_headers()).data == b"signed"
    assert with_query("GET", key_headers(OTHER_KEY)).status == 403
    assert with_query("PUT", {SSE: "AES256"}).headers[SSE] == "AES256"


def test_customer_key_is_in_no_error_document_and_no_log(http, s3, cluster, certificate, target):
    documents = [post_form(http, s3, target, key_headers(), sent=key_headers(OTHER_KEY)).data]
    for signature in ("s3v4", "s3"):
        forger = client_of(cluster.nodes[0], certificate, "wrong", signature)
        url = forger.generate_presigned_url("get_object", {**target, **sse_c(KEY)})
        with_query = f"{url}&{urllib.parse.urlencode(key_headers())}"
        documents += [http.request("GET", u, headers=key_headers()).data for u in (url, with_query)]
        documents.append(post_form(http, forger, target, key_headers()).data)
    assert all(b"(hidden)" in document for document in documents)
    s3.put_object(**target, **sse_c(KEY))
    logs = [path.read_bytes() for path in cluster.directory.rglob("*.log")]
    assert logs
    start = b64(KEY)[:20].encode()
    for text in (*documents, *logs):
        assert start not in text
        assert start.hex(" ").encode() not in text
        assert KEY[:16] not in text


# --- defaults -------------------------------------------------------------------------------------
def test_bucket_default_encrypts_every_kind_of_write(http, s3, other, cluster, bucket, target):
    missing = (404, "ServerSideEncryptionConfigurationNotFoundError")
    assert failure(s3.get_bucket_encryption, Bucket=bucket) == missing
    s3.put_object(**target, Body=b"old")
    early = {**target, "UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    etag = s3.upload_part(**early, PartNumber=1, Body=b"x")["ETag"]
    configure(s3, bucket)
    assert mode_of(other.put_object(Bucket=bucket, Key="put", Body=b"x")) == "sse-s3"
    assert mode_of(s3.head_object(**target)) == "clear"
    assert mode_of(s3.copy_object(Bucket=bucket, Key="copy", CopySource=target)) == "sse-s3"
    assert failure(s3.upload_part, **early, PartNumber=2, Body=b"x") == (400, "InvalidRequest")
    assert failure(complete, s3=s3, upload=early, etags=[etag]) == (400, "InvalidRequest")
    assert {mode_of(each) for each in upload_parts(s3, target, "clear", [b"x"])} == {"sse-s3"}
    assert post_form(http, s3, target, {}).headers[SSE] == "AES256"
    assert mode_of(s3.put_object(**target, **sse_c(KEY))) == "sse-c"
    assert "SSE-S3 by default" in run(cluster.nodes[2], "bucket", "show", bucket).stdout
    s3.delete_bucket_encryption(Bucket=bucket)
    assert failure(other.get_bucket_encryption, Bucket=bucket) == missing
    assert mode_of(other.put_object(**target)) == "clear"


def test_write_right_after_a_new_default_needs_no_retry_on_any_node(cluster, certificate):
    clients = [client_of(node, certificate) for node in cluster.nodes]
    for setter, writer in itertools.product(clients, repeat=2):
        target = {"Bucket": f"sse-{next(NAMES)}", "Key": "k"}
        setter.create_bucket(Bucket=target["Bucket"])
        assert mode_of(writer.put_object(**target)) == "clear"
        configure(setter, target["Bucket"])
        assert mode_of(writer.put_object(**target, Body=b"x")) == "sse-s3"


def test_write_in_clear_that_a_new_default_overtakes_is_not_committed(http, s3, bucket, target):
    def body():
        yield bytes(24 * MIB)  # The socket buffers are smaller, so the node has begun to read.
        configure(s3, bucket)
        yield b"x"

    url = s3.generate_presigned_url("put_object", target)
    length = {"Content-Length": str(24 * MIB + 1)}
    assert http.request("PUT", url, headers=length, body=body()).status == 503
    assert failure(s3.head_object, **target)[0] == 404


@pytest.mark.parametrize(
    "rule",
    [
        "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
        "<KMSMasterKeyID></KMSMasterKeyID></ApplyServerSideEncryptionByDefault>",
        "<BucketKeyEnabled>false</BucketKeyEnabled>",
        "<BlockedEncryptionTypes><EncryptionType>NONE</EncryptionType></BlockedEncryptionTypes>",
    ],
)
def test_configuration_may_have_empty_and_default_elements(raw, s3, bucket, target, rule):
    root = "ServerSideEncryptionConfiguration"
    body = f"<{root}><Rule>{rule}</Rule></{root}>".encode()
    assert raw.request("PUT", f"/{bucket}", query=[("encryption", "")], body=body).status == 200
    assert mode_of(s3.put_object(**target)) == "sse-s3"


def test_configuration_is_reported_as_set_and_can_block_sse_c(s3, bucket, target):
    rule = DEFAULT_RULE | {"BucketKeyEnabled": True}
    rule["BlockedEncryptionTypes"] = {"EncryptionType": ["SSE-C"]}
    s3.put_object(**target, Body=b"earlier", **sse_c(KEY))
    configure(s3, bucket, rule)
    found = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert found == {"Rules": [rule]}
    for write in (s3.put_object, s3.create_multipart_upload):
        assert failure(write, **target, **sse_c(KEY)) == (403, "AccessDenied")
    assert s3.get_object(**target, **sse_c(KEY))["Body"].read() == b"earlier"


@pytest.mark.parametrize(
    ("default", "expected"),
    [
        ({"SSEAlgorithm": "aws:kms:dsse"}, (501, "NotImplemented")),
        ({"SSEAlgorithm": "AES256", "KMSMasterKeyID": "id"}, (400, "InvalidArgument")),
        ({"SSEAlgorithm": "DES"}, (400, "MalformedXML")),
    ],
)
def test_unsupported_configuration_is_refused(s3, bucket, default, expected):
    rule = {"ApplyServerSideEncryptionByDefault": default}
    assert failure(configure, s3=s3, bucket=bucket, rule=rule) == expected


def test_cluster_default_applies_to_every_bucket(s3, other, cluster, bucket, target):
    node = cluster.nodes[2]
    assert run_json(node, "encryption", "enable") == {"is_enabled": True}
    try:
        assert mode_of(other.put_object(**target, Body=b"x")) == "sse-s3"
        assert run_json(cluster.nodes[0], "encryption", "show") == {"is_enabled": True}
        assert run_json(node, "bucket", "show", bucket)["default_encryption"] == "cluster"
        (rule,) = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"][
            "Rules"
        ]
        assert rule == DEFAULT_RULE | {"BucketKeyEnabled": False}
    finally:
        run_json(node, "encryption", "disable")
    assert mode_of(other.head_object(**target)) == "sse-s3"
    assert mode_of(other.put_object(**target)) == "clear"


# --- policies -------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("mode", "condition"),
    [
        ("sse-s3", {"StringNotEquals": {f"s3:{SSE}": "AES256"}}),
        ("sse-s3", {"Null": {f"s3:{SSE}": "true"}}),
        ("sse-c", {"Null": {f"s3:{SSE}-customer-algorithm": "true"}}),
    ],
)
def test_policy_denies_uploads_without_encryption(s3, bucket, target, mode, condition):
    early = {**target, "UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}
    statement |= {"Resource": f"arn:aws:s3:::{bucket}/*", "Condition": condition}
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    denied = (403, "AccessDenied")
    assert failure(s3.put_object, **target) == denied
    assert failure(s3.create_multipart_upload, **target) == denied
    assert failure(s3.upload_part, **early, PartNumber=1, **READ[mode]) == denied
    s3.put_object(**target, **WRITE[mode])
    created, part, done = upload_parts(s3, target, mode, [b"x"])
    repeated = complete(s3, {**target, "UploadId": created["UploadId"]}, [part["ETag"]])
    assert repeated["ETag"] == done["ETag"]


# --- upgrades -------------------------------------------------------------------------------------
