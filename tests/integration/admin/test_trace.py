"""`sos trace` on three nodes. The first has two gateways, and logs no requests."""

import base64
import http.client
import json
import os
import signal
from contextlib import closing, suppress
from urllib.parse import parse_qs, urlsplit

import pytest
from botocore.exceptions import ClientError

from sos.admin.client import send_request
from sos.base.reporting.trace import TRACES_MAX
from sos.net.address import Address
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import post, s3_client
from tests.support.cluster.tracing import tracing


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("trace")) as cluster:
        cluster.nodes[0].flags = ["--gateways", "2", "--log-level", "warning"]
        cluster.start()
        s3_client(cluster.nodes[0]).create_bucket(Bucket="photos")
        yield cluster


def get(node, target, headers=None):
    """Send an unsigned GET, and return its request id."""
    with closing(http.client.HTTPConnection("127.0.0.1", node.s3_port, timeout=60)) as connection:
        connection.request("GET", target, headers=headers or {})
        return connection.getresponse().headers["x-amz-request-id"]


def test_only_root_may_trace_and_only_a_few_times_at_once(cluster):
    node = cluster.nodes[2]
    address = Address(host="127.0.0.1", port=node.admin_port)
    for secret in (None, cluster.create_key().secret_key):
        sent = send_request(address, "POST", "/trace", body={"trace": "0"}, root_secret_key=secret)
        assert sent.status == 403
    assert post(node, "/trace", trace="0", buckte="photos").status == 400
    ids = [f"abc{number}" for number in range(TRACES_MAX + 1)]
    assert [post(node, "/trace", trace=one).status for one in ids] == [200] * TRACES_MAX + [409]
    for one in ids:
        assert post(node, "/trace", trace=one, stop=True).status == 200


def test_every_gateway_is_traced_without_secrets(cluster):
    first, asked, last = cluster.nodes
    with tracing(asked, "--json", "--bucket", "photos") as trace:
        trace.wait_until_traced(cluster.nodes)
        get(asked, "/other/a")
        expected = {get(node, "/photos/a"): (node.name, 0) for node in (asked, last)}
        for serving, stopped in [(0, 1), (1, 0)]:
            pid = first.children()[f"gateway-{stopped}"]
            os.kill(pid, signal.SIGSTOP)
            try:
                expected[get(first, "/photos/a")] = (first.name, serving)
            finally:
                os.kill(pid, signal.SIGCONT)
        rows = map(json.loads, trace.lines(4))
        assert {row["request_id"]: (row["node"], row["gateway"]) for row in rows} == expected

        s3, target = s3_client(last), {"Bucket": "photos", "Key": "a"}
        url = urlsplit(s3.generate_presigned_url("get_object", target))
        get(last, f"{url.path}?{url.query}", {"User-Agent": "\xff\x9b"})
        get(last, "/photos/a?X-Amz-Security-Token=hidden", {"x-amz-security-token": "hidden"})
        with suppress(ClientError):
            s3.put_object(**target, SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
        with pytest.raises(ClientError):  # The key and the secret are swapped.
            s3_client(last, "hidden-password", "admin").get_object(**target)
        text = "".join(trace.lines(4))
        assert text.isascii()
        assert ROOT_ACCESS_KEY in text
        (signature,) = parse_qs(url.query)["X-Amz-Signature"]
        customer_key = base64.b64encode(b"k" * 32).decode()
        for secret in (signature, "Signature=", "hidden", customer_key, ROOT_SECRET_KEY):
            assert secret not in text

        trace.process.send_signal(signal.SIGINT)
        assert trace.process.wait() == 130
        assert all(line.startswith("sos: ") for line in trace.process.stderr)


def test_text_is_escaped_and_another_node_takes_over(cluster):
    _, asked, spare = cluster.nodes
    filters = ("--prefix", "in/", "--status", "4xx,5xx", "--slower-than", "0.001ms")
    with tracing(asked, "--admin", f"127.0.0.1:{spare.admin_port}", *filters) as trace:
        trace.wait_until_traced([spare])
        get(spare, "/photos/out")
        get(spare, "/photos/in/%1B%5B2J%0A%E2%80%AE")
        (line,) = trace.lines(1)
        assert r"anonymous  photos/in/\x1b[2J\n\u202e  (" in line

        asked.kill()
        trace.wait_for_note(f"requests to {asked.name} are missing: it is not reachable")
        trace.notes = ""
        cluster.start_node(asked)
        trace.wait_until_traced([asked])
        get(asked, "/photos/in/back")
        assert "photos/in/back" in trace.lines(1)[0]

        trace.process.stdout.close()  # As `head` does.
        assert trace.process.wait() == 1
