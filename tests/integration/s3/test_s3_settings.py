"""Settings that change S3 responses: virtual hosts, regions, the superset, ACLs and TLS."""

import ssl
from functools import partial
from pathlib import Path

import pytest

from sos.s3.settings import S3Settings
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve
from tests.support.s3.raw_client import Credentials, RawClient, RawResponse, Signer
from tests.support.s3.tls import make_certificate


def test_virtual_host_style(tmp_path: Path) -> None:
    """``<bucket>.<domain>`` names the bucket. Other hosts use path style."""
    settings = S3Settings(domains=("s3.test",))
    with serve(tmp_path, settings=settings) as endpoint, endpoint.client() as client:
        host = {"host": f"my.bucket.s3.test:{endpoint.port}"}

        created = client.request("PUT", "/", headers=host)
        stored = client.request("PUT", "/a/b", headers=host, body=b"virtual")
        listed = client.request("GET", "/", headers=host)
        by_path = client.request("GET", "/my.bucket/a/b")
        begun = client.request("POST", "/a/c", headers=host, query=[("uploads", "")])
        upload = [("uploadId", begun.xml().findtext("UploadId") or "")]
        part = client.request(
            "PUT", "/a/c", headers=host, query=[("partNumber", "1"), *upload], body=b"part"
        )
        parts = f"<Part><PartNumber>1</PartNumber><ETag>{part.header('etag')}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
        completed = client.request("POST", "/a/c", headers=host, query=upload, body=document)

        assert completed.xml().findtext("Location") == f"http://{host['host']}/a/c"
        assert (created.status, stored.status) == (200, 200)
        assert listed.xml().findtext("Contents/Key") == "a/b"
        assert by_path.body == b"virtual"


def test_a_node_without_the_domain_of_the_others_refuses_its_hosts(tmp_path: Path) -> None:
    """P7: in path style, a PUT of ``logs/a`` to ``data`` would overwrite ``a`` in ``logs``."""
    with Cluster(tmp_path) as cluster:
        *others, odd = cluster.nodes
        for node in others:
            node.flags += ["--s3-domain", "s3.test"]
        cluster.start()
        credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
        client_of = partial(RawClient, "127.0.0.1", credentials=credentials)

        def in_data(node: TestNode, method: str, path: str) -> RawResponse:
            with client_of(node.s3_port) as client:
                return client.request(method, path, headers={"host": "data.s3.test"})

        with client_of(odd.s3_port) as client:
            assert client.request("PUT", "/logs").status == 200
            assert client.request("PUT", "/logs/a", body=b"kept").status == 200
            assert in_data(others[0], "PUT", "/").status == 200
        odd.kill()
        with client_of(odd.s3_port) as early:
            with cluster.paused(others[0]), cluster.paused(others[1]):
                cluster.start_node(odd)
                cluster.wait(
                    lambda: odd.log_path.read_text().count("gateway.ready") > 1, "the port is open"
                )
                head, _ = early.build("PUT", "/logs/a", headers={"host": "data.s3.test"})
                early.send(head)  # The node has not heard from any peer yet.
            cluster.wait_ready()
            assert early.receive().status == 503

        refused = in_data(odd, "PUT", "/logs/a")

        assert (refused.status, b"--s3-domain" in refused.body) == (503, True)
        with client_of(odd.s3_port) as client:
            assert client.request("GET", "/logs/a").body == b"kept"
        assert in_data(others[0], "PUT", "/logs/a").status == 200


def test_another_region(tmp_path: Path) -> None:
    """Outside us-east-1, the constraint must name the region, and re-creating a bucket gets 409."""
    settings = S3Settings(region="eu-west-1")
    document = (
        b"<CreateBucketConfiguration><LocationConstraint>%s</LocationConstraint>"
        b"</CreateBucketConfiguration>"
    )
    with serve(tmp_path, settings=settings) as endpoint, endpoint.client() as client:
        client.signer = Signer(
            Credentials(access_key=ACCESS_KEY, secret_key=SECRET_KEY, region="eu-west-1")
        )

        none = client.request("PUT", "/located")
        other = client.request("PUT", "/located", body=document % b"eu-central-1")
        right = client.request("PUT", "/located", body=document % b"eu-west-1")
        again = client.request("PUT", "/located", body=document % b"EU")
        location = client.request("GET", "/located", query=[("location", "")])

        assert (none.status, none.code) == (400, "IllegalLocationConstraintException")
        assert (other.status, other.code) == (400, "IllegalLocationConstraintException")
        assert right.status == 200
        assert (again.status, again.code) == (409, "BucketAlreadyOwnedByYou")
        assert location.xml().text == "eu-west-1"


def test_superset_accepts_plain_chunked_bodies(tmp_path: Path) -> None:
    """With ``s3.superset``, a chunked body of any size is stored without a declared length."""
    settings = S3Settings(superset=True)
    with serve(tmp_path, settings=settings) as endpoint, endpoint.client() as client:
        assert client.request("PUT", "/chunked").status == 200

        for size in (0, 10, 16_385, 3_000_000):
            data = b"c" * size
            stored = client.request("PUT", "/chunked/k", body=data, transfer_chunked=True)
            assert stored.status == 200
            assert client.request("GET", "/chunked/k").body == data


def test_open_new_buckets(tmp_path: Path) -> None:
    """With ``s3.new_bucket_acl = open``, public ACLs work on a new bucket, as in S3 before 2023."""
    settings = S3Settings(opens_new_buckets=True)
    public = {"x-amz-acl": "public-read"}
    with serve(tmp_path, settings=settings) as endpoint, endpoint.client() as client:
        assert client.request("PUT", "/open", headers=public).status == 200
        assert client.request("PUT", "/open/k", headers=public, body=b"for all").status == 200
        assert client.request("PUT", "/open/private", body=b"x").status == 200
        statuses = []
        for path in ("/open", "/open/k", "/open/private"):
            client.send(f"GET {path} HTTP/1.1\r\nHost: {client.authority}\r\n\r\n".encode())
            statuses.append(client.receive().status)
        assert statuses == [200, 200, 403]


def test_a_node_serves_https_from_certificate_files(tmp_path: Path) -> None:
    """With ``--s3-tls-cert`` and ``--s3-tls-key``, a real node serves S3 over TLS only."""
    certificate, key = make_certificate(tmp_path)
    flags = ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(key)]
    with Cluster(tmp_path / "cluster", count=1, flags=flags) as cluster:
        cluster.start()
        credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
        port = cluster.nodes[0].s3_port
        trusting = ssl.create_default_context(cafile=str(certificate))
        with RawClient("127.0.0.1", port, credentials, tls=trusting) as client:
            assert client.request("PUT", "/secure").status == 200
            data = b"over TLS " * 100_000
            assert client.request("PUT", "/secure/k", body=data).status == 200
            assert client.request("GET", "/secure/k").body == data
        with RawClient("127.0.0.1", port, credentials) as plain, pytest.raises(EOFError):
            plain.request("GET", "/secure/k")
