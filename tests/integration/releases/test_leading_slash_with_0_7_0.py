"""A bucket can drop leading slashes only once no member runs 0.7.0, which would keep them."""

import pytest

from sos.shared.leading_slash import DROP, SELECTOR, render_leading_slash
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.releases import RELEASE_0_7_0, checkout
from tests.support.release.upgrades import start_upgraded, stop
from tests.support.s3.raw_client import RawClient
from tests.support.s3.raw_requests import ROOT

pytestmark = pytest.mark.timeout(600)


def status_of(node, method, path, **more):
    with RawClient(node.host, node.s3_port, ROOT) as client:
        return client.request(method, path, **more).status


def enable(node):
    return status_of(node, "PUT", "/app", query=[(SELECTOR, "")], body=render_leading_slash(DROP))


def test_setting_waits_for_the_last_member_and_then_applies_on_all(tmp_path, tmp_path_factory):
    old = checkout(RELEASE_0_7_0, tmp_path_factory.mktemp("old"))
    with Cluster(tmp_path, count=3) as cluster:
        for node in cluster.nodes:
            node.program = old
        cluster.start(ready_s=120)
        first = cluster.nodes[0]
        until(lambda: first.status()["level"] == 16, "the level of 0.7.0", 60)
        assert status_of(first, "PUT", "/app") == status_of(first, "PUT", "/app/a") == 200
        for node in cluster.nodes:
            until(lambda: enable(first) == 501, "the setting is refused", 60)
            assert status_of(first, "GET", "/app//a") == 404
            stop(cluster, node)
            start_upgraded(cluster, node)
        assert first.status()["level"] == 16
        until(lambda: enable(first) == 200, "the setting is accepted", 60)
        assert [status_of(node, "GET", "/app//a") for node in cluster.nodes] == [200] * 3
        assert first.status()["level"] == 17
