"""Prometheus scrapes the S3 port with the token of `mc admin prometheus generate`."""

import hmac
import json
import time
from base64 import urlsafe_b64encode
from contextlib import closing
from copy import replace
from http.client import HTTPConnection

import pytest
import yaml

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import run_json
from tests.support.s3 import minio_admin
from tests.support.s3.minio import MC, Store, request, run_script
from tests.support.s3.minio_admin import SECRET, grant, new_user, root_of, signed_by, status
from tests.support.s3.minio_container import Container

node = minio_admin.node
root = minio_admin.root

PATH = "/minio/v2/metrics/cluster"
PROMETHEUS = {"Effect": "Allow", "Action": "admin:Prometheus"}
needs_mc = pytest.mark.skipif(not MC.exists(), reason="run python3 scripts/clients.py --install")


def token_of(store, algorithm="HS512", digest="sha512", **changes):
    def encode(data):
        return urlsafe_b64encode(data).rstrip(b"=")

    claims = {"iss": "prometheus", "sub": store.access_key, "exp": int(time.time()) + 600} | changes
    claims = {name: value for name, value in claims.items() if value is not None}
    parts = ({"alg": algorithm, "typ": "JWT"}, claims)
    signed = b".".join(encode(json.dumps(part).encode()) for part in parts)
    return (signed + b"." + encode(hmac.digest(store.secret_key.encode(), signed, digest))).decode()


def scrape(port, token, path=PATH, method="GET"):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, headers={"Authorization": f"Bearer {token}".encode()})
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


def status_of(store):
    return scrape(store.port, token_of(store))[0]


@needs_mc
def test_each_configuration_from_mc_scrapes_a_server_with_a_closed_console(tmp_path):
    server = Container(tmp_path)
    kinds = ["", "node", "--api-version v3", "api --bucket any --api-version v3"]
    script = "\n".join(
        f"mc admin prometheus generate s {kind} > {number}.yaml"
        for number, kind in enumerate(kinds)
    )
    with server.running("abc", "8-chars!") as s3:
        s3.create_bucket(Bucket="minio")  # Its objects do not hide the metrics.
        run_script(
            script, tmp_path, {"MC_HOST_s": f"http://abc:8-chars!@127.0.0.1:{server.s3_port}"}
        )
        for number in range(len(kinds)):
            [job] = yaml.safe_load((tmp_path / f"{number}.yaml").read_text())["scrape_configs"]
            token = job["bearer_token"]
            assert job["static_configs"] == [{"targets": [f"127.0.0.1:{server.s3_port}"]}]
            code, page = scrape(server.s3_port, token, job["metrics_path"])
            assert (code, "# TYPE sos_" in page) == (200, True)
            assert request(server.s3_port, "GET", job["metrics_path"]).status == 403
        for path in ("/", "/minio/k", "/minio/admin/v3/info?bucket=b", "/minio/v2/metrics/other"):
            assert scrape(server.s3_port, token, path)[0] in (400, 403)
        assert scrape(server.s3_port, token, method="PUT")[0] == 400
        for path in ("/status", "/metrics"):
            assert scrape(server.console_port, token, path)[0] == 401
        assert scrape(server.s3_port, f"{token}x")[0] == 403
        s3.delete_bucket(Bucket="minio")
    assert token.rpartition(".")[2] not in server.log.read_text()
    with server.running("abc", "another password", PROMETHEUS_AUTH_TYPE="public"):
        assert scrape(server.s3_port, token)[0] == 200
    with server.running("abc", "another password"):
        assert scrape(server.s3_port, token)[0] == 403


def test_scrape_of_several_drives_has_each_drive(tmp_path):
    server = Container(tmp_path, "/{1...3}")
    token = token_of(Store(port=server.s3_port, access_key="abc", secret_key="8-chars!"))
    labels = [f'drive="{server.data}/{number}"' for number in (1, 2, 3)]

    def has_each_drive():
        page = scrape(server.s3_port, token)[1]
        return all(label in page for label in labels)

    with server.running("abc", "8-chars!"):
        until(has_each_drive, "the metrics of all drives", 30)


def test_node_in_one_process_accepts_the_token(tmp_path):
    flags = ["--s3-compat", "minio"]
    environment = {"SOS_SINGLE_PROCESS": "true"}
    with Cluster(tmp_path, count=1, flags=flags, environment=environment) as cluster:
        cluster.start()
        assert status_of(root_of(cluster.nodes[0])) == 200


def test_invalid_tokens_get_one_answer(root):
    valid = token_of(root)
    header, claims, _ = valid.split(".")
    tokens = [
        token_of(replace(root, secret_key="another secret")),
        token_of(root, sub="nobody"),
        token_of(root, sub="é" * 255),
        token_of(root, sub="\0"),
        token_of(root, sub=7),
        token_of(root, iss="other"),
        token_of(root, exp=None),
        token_of(root, exp="never"),
        token_of(root, "HS256", "sha256"),
        token_of(root, "RS512"),
        token_of(root, "none"),
        token_of(root, "none").rpartition(".")[0] + ".",
        f"{header}.{claims}.",
        *("", "a.b.c", "..", "ä.ä.ä", valid[:-1]),
    ]
    assert scrape(root.port, valid)[0] == 200
    for token in tokens:
        code, document = scrape(root.port, token)
        assert (code, "for an enabled access key" in document) == (403, True), token


def test_token_works_only_during_its_lifetime(root):
    now_s = int(time.time())
    assert "expired" in scrape(root.port, token_of(root, exp=now_s - 5))[1]
    assert scrape(root.port, token_of(root, nbf=now_s + 500))[0] == 403


@pytest.mark.parametrize("fixture", ["root", "minio"])
def test_user_needs_the_right_and_must_be_enabled(fixture, request):
    owner = request.getfixturevalue(fixture)
    user = new_user(owner)
    grant(owner, user, allow("s3:*", "arn:aws:s3:::*"))
    assert status_of(user) == 403
    grant(owner, user, PROMETHEUS)
    assert status_of(user) == 200
    change = f"PUT set-user-status?accessKey={user.access_key}&status=disabled"
    assert status(owner, change) == 200
    assert status_of(user) == 403


def test_limits_of_the_key_apply(root):
    def service_account(name, **fields):
        fields |= {"accessKey": name, "secretKey": SECRET}
        assert status(root, "PUT add-service-account", fields) == 200
        return signed_by(root, name)

    whole = service_account("whole")
    assert status_of(whole) == 200
    assert status(root, "DELETE delete-service-account?accessKey=whole") == 204
    assert status_of(whole) == 403

    only_s3 = {"Version": "2012-10-17", "Statement": [allow("s3:*", "arn:aws:s3:::*")]}
    assert status_of(service_account("narrowed", policy=only_s3)) == 403

    end = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3))
    expiring = service_account("expiring", expiration=end)
    assert status_of(expiring) == 200
    until(lambda: status_of(expiring) == 403, "the key's expiry", 10)

    user = new_user(root)
    grant(root, user, PROMETHEUS | {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}})
    assert status_of(user) == 403


def test_key_without_a_user_gets_no_metrics(node):
    key = run_json(node, "key", "create")
    store = Store(port=node.s3_port, access_key=key["access_key"], secret_key=key["secret_key"])
    assert status_of(store) == 403


def test_user_of_another_account_gets_no_metrics(node):
    run_json(node, "account", "create", "team")
    document = policy(PROMETHEUS | {"Resource": "*"})
    key = run_json(node, "user", "create", "watcher", "--account", "team")
    words = ("user", "set-policy", "watcher", "metrics", "-", "--account", "team")
    run_json(node, *words, stdin=document)
    store = Store(port=node.s3_port, access_key=key["access_key"], secret_key=key["secret_key"])
    assert "only the root account" in scrape(store.port, token_of(store))[1]


def test_scrape_needs_no_quorum(tmp_path):
    with Cluster(tmp_path, count=2, flags=["--s3-compat", "minio"]) as cluster:
        cluster.start()
        survivor, other = cluster.nodes
        other.kill()
        until(lambda: not survivor.is_ready(), "the loss of the quorum", 30)
        assert status_of(root_of(survivor)) == 200
