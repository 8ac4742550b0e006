"""Which reads of the admin port need no credential by default."""

import http.client
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import run

TOKEN = "0123456789abcdef"
BEARER = {"Authorization": f"Bearer {TOKEN}"}
REBOUND = {"Host": "rebound.example:9400"}
PROXY = "127.0.0.2"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    variables = {"SOS_ADMIN_TOKEN": TOKEN, "SOS_TRUSTED_PROXIES": PROXY}
    with Cluster(tmp_path_factory.mktemp("open"), count=1, environment=variables) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def status_of(node, path, headers, source="127.0.0.1"):
    connection = http.client.HTTPConnection(node.host, node.admin_port, 30, (source, 0))
    with closing(connection):
        connection.request("GET", path, headers=headers)
        return connection.getresponse().status


@pytest.mark.parametrize("path", ["/status", "/metrics", "/metrics/drives", "/scrub"])
def test_a_rebound_name_reads_no_state_without_a_credential(node, path):
    assert status_of(node, path, REBOUND) == 401
    assert status_of(node, path, {"Host": "127.0.0.1.rebound.example"}) == 401
    assert status_of(node, path, REBOUND | {"X-Forwarded-For": "192.0.2.1"}) == 401
    assert status_of(node, path, REBOUND | BEARER) == 200
    assert status_of(node, path, REBOUND | {"X-Forwarded-For": "192.0.2.1"}, PROXY) == 200
    for host in ("LocalHost:1", "sos.localhost", "[::1]:9400", "192.0.2.1:9400"):
        assert status_of(node, path, {"Host": host}) == 200, host


def test_probes_answer_under_any_name(node):
    for path in ("/healthz", "/readyz", "/challenge"):
        assert status_of(node, path, REBOUND) == 200


def test_a_rebound_name_never_shares_the_response_of_another_request(node):
    with ThreadPoolExecutor(8) as pool:
        statuses = pool.map(lambda headers: status_of(node, "/status", headers), [{}, REBOUND] * 12)
    assert list(statuses) == [200, 401] * 12


def test_may_stop_needs_a_credential(node):
    assert status_of(node, "/may-stop/n1", {}) == 401
    assert status_of(node, "/may-stop/n1", BEARER) == 200
    assert "n1 m" in run(node, "member", "may-stop", "n1").stdout
