"""`sos minio server` as a container runs it: a first start, and restarts with other variables."""

import json
import re
import socket
import ssl

import boto3
import pytest
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives import serialization

from sos.config import root_keys_file
from sos.net.address import parse_listener
from sos.net.binding import open_listener
from tests.support.cluster.identity import aws_client
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.webhooks import Receiver
from tests.support.s3.minio import request
from tests.support.s3.minio_container import KMS_KEY, Container
from tests.support.s3.tls import make_signed_certificate

BROWSER = {"User-Agent": "Mozilla/5.0", "Host": "nas.example:19001"}


def test_everything_declared_is_in_place_when_the_node_is_live(tmp_path):
    node = Container(tmp_path)
    for name in ("lost+found", "premade"):
        (node.data / name).mkdir(parents=True)
    buckets = "own,open:public,site:download,inbox:upload"
    variables = {"DEFAULT_BUCKETS": buckets, "KMS_SECRET_KEY": KMS_KEY}
    with (
        Receiver() as receiver,
        node.running(
            "abc",
            "8-chars!",
            KMS_AUTO_ENCRYPTION="on",
            NOTIFY_WEBHOOK_ENABLE_PRIMARY="on",
            NOTIFY_WEBHOOK_ENDPOINT_PRIMARY=receiver.url,
            NOTIFY_WEBHOOK_AUTH_TOKEN_PRIMARY="hook-token",
            **variables,
        ) as s3,
    ):
        assert s3.put_object(Bucket="own", Key="k")["ServerSideEncryption"] == "AES256"
        rule = {"QueueArn": "arn:minio:sqs::PRIMARY:webhook", "Events": ["s3:ObjectCreated:*"]}
        s3.put_bucket_notification_configuration(
            Bucket="site", NotificationConfiguration={"QueueConfigurations": [rule]}
        )
        s3.put_object(Bucket="site", Key="k")
        until(lambda: receiver.requests, "an event", 60)
        assert "Bearer hook-token" in receiver.requests[-1].headers.values()
        for bucket, statuses in {"own": [403, 403], "site": [403, 200], "open": [200, 200]}.items():
            answers = [request(node.s3_port, method, f"/{bucket}/k") for method in ("PUT", "GET")]
            assert [answer.status for answer in answers] == statuses
        assert s3.get_object(Bucket="open", Key="k")["Body"].read() == b""
        check_anonymous_multipart_upload(node, s3)
        check_console(node)
        assert "n1" in node.exec("status")
        node.exec("user", "create", "app")
        node.exec("webhook", "create", "by-hand", receiver.url)
        s3.delete_bucket_policy(Bucket="open")
        reading = {"Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/*"}
        void = [reading | {"Effect": effect} for effect in ("Allow", "Deny")]
        s3.put_bucket_policy(Bucket="site", Policy=json.dumps({"Statement": void}))

    with node.running("abc", "another-one", KMS_AUTO_ENCRYPTION="off", **variables) as s3:
        names = [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
        assert names == ["inbox", "open", "own", "premade", "site"]
        assert s3.get_object(Bucket="own", Key="k")["Body"].read() == b""
        assert "ServerSideEncryption" not in s3.put_object(Bucket="own", Key="k")
        assert request(node.s3_port, "GET", "/open/k").status == 403
        assert "bucket open stays private" in node.log.read_text()
        assert "bucket site stays private, because" in node.log.read_text()
        (node.data / "root-keys").unlink()  # as after a restore without the master key
        assert "n1" in node.exec("status", MINIO_ROOT_PASSWORD="another-one")
        webhooks = node.exec("webhook", "list", MINIO_ROOT_PASSWORD="another-one")
        assert "by-hand" in webhooks
        assert "PRIMARY" not in webhooks


@pytest.mark.timeout(300)
@pytest.mark.parametrize("drives", ["", "/{1...3}"])
def test_a_folder_becomes_a_bucket_until_that_is_deleted(tmp_path, drives):
    node = Container(tmp_path, drives)
    volumes = [node.data / name for name in "123"] if drives else [node.data]
    for volume in volumes:
        (volume / "early").mkdir(parents=True)
    with node.running("abc", "8-chars!", DEFAULT_BUCKETS="site:public") as s3:
        assert request(node.s3_port, "PUT", "/site/k", bytes(300_000)).status == 200
        s3.delete_bucket(Bucket="early")
        for volume in volumes * 3:
            (volume / "late").mkdir()
            s3.head_bucket(Bucket="late")
            s3.delete_bucket(Bucket="late")
        (volumes[-1] / "unasked/inside").mkdir(parents=True)
        until(lambda: "unasked" in node.log.read_text(), "a bucket without a request", 60)
        assert request(node.s3_port, "GET", "/unasked").status == 403
        s3.delete_bucket(Bucket="unasked")
    with node.running("abc", "8-chars!") as s3:
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["site"]
    assert (volumes[-1] / "unasked/inside").exists()


def test_lists_in_variables_and_unusual_credentials_take_effect(tmp_path):
    node = Container(tmp_path)
    with node.running(
        "a/b+c",
        "grüne-wiese",
        DOMAIN="one.test,s3.one.test:9000",
        API_CORS_ALLOW_ORIGIN="https://a.test,https://*.b.test",
        PROMETHEUS_AUTH_TYPE="public",
        DEFAULT_BUCKETS="site:download",
    ) as s3:
        s3.put_object(Bucket="site", Key="k")
        for url in ("site.one.test/k", "site.s3.one.test/k", "s3.one.test/site/k"):
            host, _, path = url.partition("/")
            assert request(node.s3_port, "GET", f"/{path}", headers={"Host": host}).status == 200
        for host, is_allowed in {"a.test": True, "x.b.test": True, "a.test.c": False}.items():
            headers = {"Origin": f"https://{host}", "Access-Control-Request-Method": "PUT"}
            for method in ("OPTIONS", "GET"):
                answer = request(node.s3_port, method, "/site/k", headers=headers)
                assert ("Access-Control-Allow-Origin" in answer.headers) == is_allowed
        assert request(node.s3_port, "GET", "/minio/v2/metrics/cluster").status == 200
        assert "site" in node.exec("bucket", "list")
        session = node.client("a/b+c", "grüne-wiese", "sts").get_session_token()["Credentials"]
        aws_client(node, "s3", session).head_bucket(Bucket="site")
        form = json.dumps({"access_key": "a/b+c", "secret_key": "grüne-wiese"})
        sent = BROWSER | {"Origin": "http://nas.example:19001", "Content-Type": "application/json"}
        assert request(node.console_port, "POST", "/console/api/session", form, sent).status == 200


def test_the_requested_name_chooses_among_certificates_with_encrypted_keys(tmp_path):
    node, authorities = Container(tmp_path), {}
    for domain, folder in {"main.test": tmp_path, "other.test": tmp_path / "second"}.items():
        folder.mkdir(exist_ok=True)
        authorities[domain], certificate, key = make_signed_certificate(folder, domain)
        certificate.rename(folder / "public.crt")
        encrypted = serialization.load_pem_private_key(key.read_bytes(), None).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.TraditionalOpenSSL,
            serialization.BestAvailableEncryption(b"sesame"),
        )
        (folder / "private.key").write_bytes(encrypted)
    with node.process("abc", "8-chars!", CERT_PASSWD="wrong") as process:
        assert process.wait() == 2
    assert "password is wrong" in node.log.read_text()
    paths = {node.s3_port: b"/minio/metrics/v3", node.console_port: b"/healthz"}
    with node.process("abc", "8-chars!", CERT_PASSWD="sesame", PROMETHEUS_AUTH_TYPE="public"):
        until(lambda: "core.ready" in node.log.read_text(), "the start", 60)
        for domain, authority in authorities.items():
            trust = ssl.create_default_context(cafile=authority)
            for port, path in paths.items():
                plain = socket.create_connection(("127.0.0.1", port), 60)
                with trust.wrap_socket(plain, server_hostname=f"a.{domain}") as secure:
                    secure.sendall(b"GET %b HTTP/1.1\r\nHost: localhost\r\n\r\n" % path)
                    assert secure.recv(12) == b"HTTP/1.1 200"


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
def test_a_dual_stack_port_still_accepts_ipv4():
    (port,) = free_ports(1)
    address = parse_listener(f":{port}")
    with open_listener(address, purpose="S3", flag="", dual_stack_ports=(port,)) as listener:
        assert listener.family == socket.AF_INET6
        socket.create_connection(("127.0.0.1", port), 10).close()


def check_anonymous_multipart_upload(node, owner):
    config = Config(signature_version=UNSIGNED)
    anyone = boto3.client("s3", "us-east-1", endpoint_url=owner.meta.endpoint_url, config=config)
    for bucket in ("own", "site"):
        assert request(node.s3_port, "POST", f"/{bucket}/k?uploads").status == 403
    upload = {"Bucket": "inbox", "Key": "k"}
    upload["UploadId"] = anyone.create_multipart_upload(**upload)["UploadId"]
    etag = anyone.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]
    assert len(owner.list_multipart_uploads(Bucket="inbox")["Uploads"]) == 1
    parts = [{"PartNumber": 1, "ETag": etag}]
    anyone.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert owner.get_object(Bucket="inbox", Key="k")["Body"].read() == b"part"
    assert request(node.s3_port, "GET", "/inbox/k").status == 403


def check_console(node):
    redirect = request(node.s3_port, "GET", "/", headers=BROWSER)
    assert redirect.headers["Location"] == f"http://nas.example:{node.console_port}/console/"
    assert request(node.s3_port, "GET", "/").status == 403
    assert request(node.s3_port, "GET", "/minio/v2/metrics/cluster").status == 403
    for path in ("/status", "/metrics"):
        assert request(node.console_port, "GET", path).status == 401
    form = json.dumps({"access_key": "abc", "secret_key": "8-chars!"})
    for headers, status in [
        ({"Origin": "http://nas.example:19001"}, 200),
        ({"Origin": "https://nas.example:19001", "Sec-Fetch-Site": "same-origin"}, 200),
        ({"Origin": "http://nas.example:19000"}, 403),
    ]:
        sent = BROWSER | headers | {"Content-Type": "application/json"}
        answer = request(node.console_port, "POST", "/console/api/session", form, sent)
        assert answer.status == status


@pytest.mark.timeout(300)
def test_a_changed_root_pair_replaces_the_old_one_and_its_sessions(tmp_path):
    node, former = Container(tmp_path), []
    for pair in [("minio", "minio123"), ("admin", "minio123"), ("minio", "minio456")]:
        with node.running(*pair) as s3:
            for client in former:
                with pytest.raises(ClientError, match=r"Invalid|SignatureDoesNotMatch"):
                    client.list_buckets()
            credentials = node.client(*pair, "sts").get_session_token()["Credentials"]
            former += [s3, aws_client(node, "s3", credentials)]
            assert former[-1].list_buckets()["Buckets"] == []
    with node.running(*pair, KMS_SECRET_KEY=KMS_KEY, KMS_AUTO_ENCRYPTION="on"):
        status = json.loads(node.exec("status", "--json"))
        assert not status["master_key"]["is_root_secret_in_identity"]
        assert former[-1].list_buckets()["Buckets"] == []  # An unchanged pair keeps its sessions.


@pytest.mark.timeout(300)
def test_a_rotated_root_pair_neither_stops_a_start_nor_returns(tmp_path):
    node = Container(tmp_path)
    leaked = ("minio", "leaked-password")

    def start_with_the_leaked_pair(current):
        with node.running(*leaked, KMS_SECRET_KEY=KMS_KEY) as s3:
            node.client(*current).list_buckets()
            with pytest.raises(ClientError, match="InvalidAccessKeyId"):
                s3.list_buckets()
            assert "n1" in node.exec("status", MINIO_ROOT_PASSWORD=leaked[1])
        assert "set a new MINIO_ROOT_PASSWORD" in node.log.read_text()
        assert "SOS_ROOT_" not in node.log.read_text()

    with node.running(*leaked, KMS_SECRET_KEY=KMS_KEY) as s3:
        s3.list_buckets()
        output = node.exec("key", "rotate-root")
    assert "MINIO_ROOT_PASSWORD no longer works" in output
    start_with_the_leaked_pair(re.findall(r"(?m)^\w+ key (\S+)$", output))

    with node.running("admin", "chosen-password", KMS_SECRET_KEY=KMS_KEY) as s3:
        s3.list_buckets()
    assert "core.root_keys.replaced" in node.log.read_text()
    start_with_the_leaked_pair(("admin", "chosen-password"))


@pytest.mark.timeout(300)
def test_a_rotated_password_does_not_return_after_another_of_the_same_user(tmp_path):
    node = Container(tmp_path)
    with node.running("minio", "leaked-password") as s3:
        s3.list_buckets()
        node.exec("key", "rotate-root")
    for password in ("second-password", "third-password", "second-password"):
        with node.running("minio", password) as s3:
            s3.list_buckets()
    with node.running("minio", "leaked-password") as s3:
        with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
            s3.list_buckets()
        node.client("minio", "second-password").list_buckets()
    assert "set a new MINIO_ROOT_PASSWORD" in node.log.read_text()


def test_the_api_line_appears_when_the_node_is_ready(tmp_path):
    node = Container(tmp_path)
    with node.process("abc", "8-chars!", DEFAULT_BUCKETS="site:download"):
        until(lambda: "API:" in node.log.read_text(), "the line", 60)
        assert request(node.s3_port, "GET", "/_sos/readyz").status == 200
    before, _ = node.log.read_text().split(f"API: http://127.0.0.1:{node.s3_port}")
    assert "core.bucket.created" in before


def test_odd_values_work_and_a_mistyped_webhook_stays(tmp_path):
    node = Container(tmp_path)
    pair = ('"a$b:c&<d>#"', "8-chars!")
    variables = {"SITE_REGION": "Home_Lab", "DOMAIN": "my_host", "NOTIFY_WEBHOOK_ENABLE_APP": "t"}
    rule = {"QueueArn": "arn:minio:sqs:Home_Lab:APP:webhook", "Events": ["s3:ObjectCreated:*"]}
    with Receiver() as receiver:
        with node.running(*pair, NOTIFY_WEBHOOK_ENDPOINT_APP=receiver.url, **variables) as s3:
            location = {"LocationConstraint": "Home_Lab"}
            s3.create_bucket(Bucket="files", CreateBucketConfiguration=location)
            assert s3.get_bucket_location(Bucket="files")["LocationConstraint"] == "Home_Lab"
            assert len(s3.list_buckets(BucketRegion="Home_Lab")["Buckets"]) == 1
            s3.put_bucket_notification_configuration(
                Bucket="files", NotificationConfiguration={"QueueConfigurations": [rule]}
            )
            session = node.client(*pair, "sts").get_session_token()["Credentials"]
            aws_client(node, "s3", session).put_object(Bucket="files", Key="first")
            assert root_keys_file.read_file(node.data).access_key == pair[0]
            assert "files" in node.exec("bucket", "list")
        with node.running(*pair, NOTIFY_WEBHOOK_ENDPOINT_APP="htp://typo", **variables) as s3:
            s3.put_object(Bucket="files", Key="second")
            until(lambda: any(b"second" in sent.body for sent in receiver.requests), "an event", 60)
    assert "webhook APP is neither created nor changed" in node.log.read_text()
