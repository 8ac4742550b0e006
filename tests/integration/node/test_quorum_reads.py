"""Quorum reads on real nodes: when they bypass the cores, and when they must not."""

import os
import signal
from contextlib import contextmanager

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import get, get_settled, make_bucket, metric, put_ok, until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("quorum-reads"), flags=["--gateways", "1"]) as running:
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _await_quorum_read(node, key, body):
    def is_counted():
        before = metric(node, "sos_quorum_reads_total")
        assert get_settled(node, key).body == body
        return metric(node, "sos_quorum_reads_total") > before

    until(is_counted, f"{node.name} serves a quorum read", 20)


@contextmanager
def _stopped(node, process):
    pid = node.children()[process]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def _roles(cluster, key):
    """Return the leader and the followers, once each has served a quorum read of ``key``."""
    cluster.wait_ready()
    put_ok(cluster.nodes[0], key, b"old")
    for node in cluster.nodes:
        _await_quorum_read(node, key, b"old")
    leader = cluster.leader()
    return leader, [node for node in cluster.nodes if node is not leader]


def test_read_after_a_write_is_fresh_on_every_node(cluster):
    _roles(cluster, "fresh")

    def has_caught_up():
        for number in range(12):
            put_ok(cluster.nodes[number % 3], "fresh", b"%d" % number)
            for node in cluster.nodes:
                assert get_settled(node, "fresh").body == b"%d" % number
        return any(metric(node, "sos_quorum_read_catch_ups_total") for node in cluster.nodes)

    until(has_caught_up, "a quorum read waits for its core", 60)


def test_reads_continue_while_the_other_gateways_are_stopped(cluster):
    leader, followers = _roles(cluster, "alone")
    with _stopped(leader, "gateway-0"), _stopped(followers[0], "gateway-0"):
        assert get_settled(followers[1], "alone").body == b"old"
    _await_quorum_read(followers[1], "alone", b"old")


def test_gateway_of_a_stopped_core_serves_no_overwritten_value(cluster):
    leader, followers = _roles(cluster, "stopped")
    with _stopped(followers[0], "core"):
        put_ok(leader, "stopped", b"new")
        assert get(followers[0], "stopped").status == 503
    _await_quorum_read(followers[0], "stopped", b"new")


def test_quorum_reads_resume_after_the_leader_restarts(cluster):
    leader, followers = _roles(cluster, "restart")
    cluster.stop_node(leader)
    cluster.wait_ready(followers)
    put_ok(followers[0], "restart", b"new")
    for node in followers:
        _await_quorum_read(node, "restart", b"new")
    cluster.start_node(leader)
    cluster.wait_ready()
    _await_quorum_read(leader, "restart", b"new")


def test_single_node_reads_without_its_core(tmp_path):
    with Cluster(tmp_path, count=1) as single:
        single.start()
        (node,) = single.nodes
        make_bucket(node)
        for body in (b"old", b"new"):
            put_ok(node, "key", body)
            _await_quorum_read(node, "key", body)
