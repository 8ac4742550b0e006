"""The console's guards: who may sign in, from where, and what ends a login."""

import http.client
import json
import time
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from sos.shared.signer import Credentials, Signer
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.console_client import ConsoleClient

PROXY = "127.0.0.2"
LINK = {"bucket": "files", "key": "a", "expires_s": 60}
ROUTES = [
    ("GET", "session", None),
    ("GET", "s3?bucket=files&key=a", None),
    ("HEAD", "s3?bucket=files&key=a", None),
    ("PUT", "s3?bucket=files&key=b", {}),
    ("GET", "preview?bucket=files&key=a", None),
    ("POST", "zip", {"bucket": "files", "keys": ["a"]}),
    ("GET", "zip?id=a", None),
    ("POST", "presign", LINK),
    ("GET", "buckets", None),
    ("POST", "public", {"bucket": "files", "is_public": True}),
    ("POST", "admin", {"method": "GET", "path": "/status"}),
    ("GET", "cluster", None),
    ("GET", "doctor", None),
    ("POST", "demo", {"action": "kill", "node": "n1"}),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    flags = ["--trusted-proxies", PROXY, "--s3-public-url", "https://s3.example.test:443/"]
    with Cluster(tmp_path_factory.mktemp("console"), count=1, flags=flags) as running:
        running.start()
        yield running
        log = running.nodes[0].log_path.read_text()
        assert ".bug" not in log
        assert ROOT_SECRET_KEY not in log


@pytest.fixture(scope="module")
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture(scope="module")
def root(node):
    client = ConsoleClient(node).sign_in()
    client.s3("PUT", "files")
    client.s3("PUT", "files", "a", body=b"a")
    return client


def behind_proxy(node, *, client="192.0.2.1", scheme="https", source=PROXY):
    headers = {
        "Host": "console.example.test",
        "Origin": f"{scheme}://console.example.test",
        "X-Forwarded-For": client,
        "X-Forwarded-Proto": scheme,
    }
    return ConsoleClient(node, headers=headers, source=source)


def assert_every_route_ends_its_login(clients):
    for client, (method, route, document) in zip(clients, ROUTES, strict=True):
        assert client.api(method, route, document).status == 401, route


def test_page_has_a_strict_policy_and_is_revalidated(node):
    client = ConsoleClient(node)
    assert client.request("GET", "/console").headers["Location"] == "/console/"
    page = client.request("GET", "/console/")
    policy = page.headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy
    assert "frame-ancestors 'none'" in policy
    assert "unsafe" not in policy
    assert page.headers["X-Content-Type-Options"] == "nosniff"
    cached = {"If-None-Match": page.headers["ETag"]}
    assert client.request("GET", "/console/", headers=cached).status == 304
    script = client.request("GET", "/console/main.js")
    assert script.headers["Content-Type"].startswith("text/javascript")


@pytest.mark.parametrize(
    "name", ["../app.py", "%2e%2e/app.py", "../static/main.js", "lib", "main.js/a.js", "/main.js"]
)
def test_only_static_files_are_served(node, name):
    assert ConsoleClient(node).request("GET", f"/console/{name}").status == 404


def test_every_route_needs_a_session(node):
    assert_every_route_ends_its_login([ConsoleClient(node)] * len(ROUTES))
    assert ConsoleClient(node).api("GET", "session").json["can_sign_in"]


def test_cookie_is_protected_and_holds_no_secret(node):
    reply = ConsoleClient(node).try_sign_in()
    cookie = reply.headers["Set-Cookie"]
    assert cookie.startswith(f"sos_console_{node.admin_port}=")
    assert {"HttpOnly", "SameSite=Strict"} <= set(cookie.split("; "))
    assert "Secure" not in cookie.split("; ")
    assert ROOT_SECRET_KEY not in cookie + reply.body.decode()


def test_cookie_is_worthless_after_sign_out(node):
    client = ConsoleClient(node).sign_in()
    assert "Max-Age=0" in client.api("DELETE", "session").headers["Set-Cookie"]
    assert client.api("GET", "session").status == 401


@pytest.mark.parametrize(
    "headers",
    [
        {"X-CSRF-Token": None},
        {"X-CSRF-Token": "wröng"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "same-site"},
        {"Sec-Fetch-Site": "cross-site"},
    ],
)
def test_forged_write_changes_nothing(root, headers):
    assert root.s3("DELETE", "files", "a", headers=headers).status == 403
    assert root.s3("GET", "files", "a").body == b"a"


def test_other_origins_can_neither_read_nor_sign_in(node, root):
    assert root.s3("GET", "files", "a", headers={"Sec-Fetch-Site": "same-site"}).status == 403
    assert ConsoleClient(node, headers={"Origin": "http://a.test"}).try_sign_in().status == 403
    form = {"Content-Type": "text/plain"}
    assert ConsoleClient(node).api("POST", "session", {}, form).status == 415


@pytest.mark.parametrize("destination", ["script", "style", "worker", "serviceworker"])
def test_stored_object_cannot_be_loaded_as_code(root, destination):
    assert root.s3("GET", "files", "a", headers={"Sec-Fetch-Dest": destination}).status == 403


@pytest.mark.parametrize("host", ["rebound.test", "localhost.a.test:80", "127.0.0.1.a.test"])
def test_unknown_host_name_is_refused(root, host):
    for path in ("/console/", "/console/api/session"):
        reply = root.request("GET", path, headers={"Host": host})
        assert reply.status == 403
        assert "--trusted-proxies" in reply.json["error"]


def test_ssh_tunnel_counts_as_loopback(node):
    headers = {"Host": "localhost:1234", "Origin": "http://localhost:1234"}
    assert ConsoleClient(node, headers=headers).try_sign_in().status == 200


@pytest.mark.parametrize(
    "headers",
    [
        {"X-Forwarded-For": "192.0.2.1"},
        {"X-Forwarded-Proto": "https"},
        {"Forwarded": "for=127.0.0.1;proto=https"},
        {"X-Real-IP": "192.0.2.1"},
        {"Via": "1.1 proxy"},
        {"Host": "192.0.2.7:9400"},
    ],
)
def test_untrusted_proxy_on_loopback_is_not_loopback(node, root, headers):
    reply = ConsoleClient(node, headers=headers).try_sign_in()
    assert (reply.status, reply.json["can_sign_in"]) == (403, False)
    assert "loopback or HTTPS" in reply.json["error"]
    assert root.api("GET", "session", headers=headers).json["can_sign_in"] is False


def test_only_https_of_a_trusted_proxy_may_sign_in(node):
    assert "Secure" in behind_proxy(node).try_sign_in().headers["Set-Cookie"].split("; ")
    assert behind_proxy(node, scheme="http").try_sign_in().status == 403
    assert behind_proxy(node, scheme="http", client="127.0.0.1").try_sign_in().status == 403
    assert behind_proxy(node, source="127.0.0.1").try_sign_in().status == 403
    assert behind_proxy(node, client="nonsense").try_sign_in().status == 403


def test_policy_sees_the_address_of_the_browser(node, root):
    root.s3("PUT", "fenced")
    root.s3("PUT", "fenced", "a", body=b"a")
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::fenced/*",
        "Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.9"}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    assert root.s3("PUT", "fenced", query="policy", body=policy).status < 300
    assert behind_proxy(node, client="192.0.2.9").sign_in().s3("GET", "fenced", "a").status == 403
    assert behind_proxy(node, client="192.0.2.8").sign_in().s3("GET", "fenced", "a").status == 200
    claim = {"X-Forwarded-For": "192.0.2.8, 192.0.2.9"}
    assert behind_proxy(node).sign_in().s3("GET", "fenced", "a", headers=claim).status == 403


def test_shared_link_uses_the_public_url(root):
    link = root.api("POST", "presign", LINK).json
    assert link["url"].startswith("https://s3.example.test/files/a?")
    assert "warning" not in link


def test_failed_sign_ins_are_limited_for_each_client(node):
    guesser = behind_proxy(node, client="192.0.2.66")
    replies = [guesser.try_sign_in(secret_key=f"wrong-{number}") for number in range(20)]
    assert [reply.status for reply in replies[:10]] == [401] * 10
    assert any(reply.status == 429 and reply.headers["Retry-After"] for reply in replies)
    assert behind_proxy(node, client="192.0.2.67").try_sign_in().status == 200


@pytest.mark.parametrize("access_key", ["", "unknown", "a\r\nb: c", "a, b/c", "ü", "k" * 5000])
def test_wrong_access_key_gets_the_same_answer_as_a_wrong_secret(node, access_key):
    reply = behind_proxy(node, client="192.0.2.70").try_sign_in(access_key=access_key)
    assert reply.status == 401
    assert "access key or the secret key is wrong" in reply.json["error"]


def test_revocation_ends_the_login_on_every_route(node, root):
    key = root.new_key()
    clients = [ConsoleClient(node).sign_in(**key) for _ in ROUTES]
    assert root.admin("POST", "/keys/revoke", {"access_key": key["access_key"]}).status == 200
    assert_every_route_ends_its_login(clients)
    assert ConsoleClient(node).try_sign_in(**key).status == 401


def test_expiry_and_root_rotation_end_the_login_on_every_route(tmp_path):
    clock = tmp_path / "clock"
    clock.write_text("0")
    with Cluster(tmp_path, count=1, environment={"SOS_TEST_CLOCK_FILE": str(clock)}) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        root = ConsoleClient(node).sign_in()
        root.s3("PUT", "files")
        key = root.new_key(expires_s=3600)
        clients = [ConsoleClient(node).sign_in(**key) for _ in ROUTES]
        clock.write_text("7200")
        assert_every_route_ends_its_login(clients)

        clients = [ConsoleClient(node).sign_in() for _ in ROUTES]
        new_root = root.admin("POST", "/keys/rotate-root").json
        assert_every_route_ends_its_login(clients)
        client = ConsoleClient(node).sign_in(**new_root)
        cluster.wait(lambda: client.api("GET", "session").json["is_root"], "the new key is root")


def test_s3_port_does_not_echo_the_session_cookie(node, root):
    # A browser also sends the cookie to the S3 port, where a stored page can read the response.
    target = Signer("us-east-1").presign(
        Credentials(ROOT_ACCESS_KEY, "wrong"),
        method="GET",
        host="localhost",
        path="/console/api/a",
        expires_s=60,
        now_ms=int(time.time() * 1000),
    )
    target = target.replace("SignedHeaders=host", "SignedHeaders=cookie%3Bhost")
    cookie = root.headers["Cookie"]
    with closing(http.client.HTTPConnection(urlsplit(node.endpoint).netloc)) as connection:
        connection.request("GET", target, headers={"Cookie": cookie})
        error = connection.getresponse().read().decode()
    assert "SignatureDoesNotMatch" in error
    assert cookie not in error
    assert cookie.encode().hex(" ") not in error


def test_admin_port_does_not_serve_the_consoles_own_calls(node):
    for method, path in (("GET", "/console-calls/buckets"), ("POST", "/console-calls/abort")):
        assert ConsoleClient(node).request(method, path, b"{}").status in (404, 405)
