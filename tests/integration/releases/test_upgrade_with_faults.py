"""Nodes of this build and of 0.9.0 repair each other, and recover each other's files."""

import sys
from contextlib import ExitStack

import pytest

from sos.base.features import LEVEL_TRUSTED_TIME
from tests.support.cluster import backups
from tests.support.cluster.balancing import is_balanced, set_replicas
from tests.support.cluster.checkpoints import ALWAYS_SLOW, Writer
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.fragments import WAIT_S, files_of, start_encoding, wait_encoded
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import (
    blob_file,
    blobs_on_disk,
    check_all,
    check_digests,
    content,
    have_equal_digests,
    make_bucket,
    put_ok,
    referenced_blobs,
)
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.erasure_drills import fragments_of
from tests.support.release.history import History
from tests.support.release.identities import Identities
from tests.support.release.load import LOAD_BUCKET, under_load
from tests.support.release.upgrades import (
    running_cluster,
    start_upgraded,
    stop,
    stop_and_verify,
    wait_level,
)

pytestmark = pytest.mark.timeout(720)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))


@pytest.fixture
def new_issuer():
    with ExitStack() as stack:
        yield lambda: stack.enter_context(LoopbackIssuer(algorithm="ES256"))


def start_released(cluster, program):
    for node in cluster.nodes:
        node.program = program
    cluster.start(ready_s=WAIT_S)
    for node in cluster.nodes:
        wait_level(node, LEVEL_TRUSTED_TIME)


class Upgrade:
    def __init__(self, cluster):
        self.cluster, self.objects = cluster, {}

    def write(self, node):
        for _ in range(6):
            key = str(len(self.objects))
            self.objects[key] = content(key, 20_000)
            put_ok(node, key, self.objects[key])

    def restart(self, node, program):
        """Restart a node that has lost its blobs and missed writes, and wait for the repair."""
        assert self.cluster.stop_node(node) == 0
        for blob in blobs_on_disk(node):
            blob_file(node, blob).unlink()
        self.write(next(other for other in self.cluster.nodes if other is not node))
        node.program = program
        self.cluster.start_node(node)
        self.cluster.wait_ready(deadline_s=WAIT_S)
        self.wait_repaired()

    def wait_repaired(self):
        cluster = self.cluster
        cluster.wait_in_sync()
        leader = cluster.leader()
        replicas = leader.status()["replication"]["replicas"]

        def is_repaired():
            files = {node.name: blobs_on_disk(node) for node in cluster.nodes}
            return all(
                len(record.holders) == (3 if replicas == "all" else replicas)
                and all(record.blob in files[one.partition("@")[0]] for one in record.holders)
                for record in referenced_blobs(leader)
            )

        cluster.wait(is_repaired, "every replica is back", deadline_s=WAIT_S)
        cluster.wait(lambda: have_equal_digests(cluster), "all members agree")


def test_either_release_repairs_the_other(tmp_path, old):
    with Cluster(tmp_path) as cluster:
        start_released(cluster, old)
        upgrade, last = Upgrade(cluster), cluster.leader()
        first, second = (node for node in cluster.nodes if node is not last)
        make_bucket(last)
        upgrade.write(last)

        # The older release leads.
        upgrade.restart(first, REPOSITORY)
        set_replicas(last, 2)
        upgrade.wait_repaired()
        upgrade.restart(second, REPOSITORY)

        # This release leads, and the last node goes back.
        upgrade.restart(last, REPOSITORY)
        upgrade.restart(last, old)
        cluster.wait(lambda: is_balanced(first), "the substitutes are relieved", deadline_s=WAIT_S)
        run_json(cluster.leader(), "cluster", "set", "replicas", "all")
        upgrade.wait_repaired()
        check_all(cluster, upgrade.objects)


def test_identities_history_and_fragments_survive_a_rolling_upgrade(tmp_path, old, new_issuer):
    with running_cluster(tmp_path, old, count=3) as cluster:
        last = cluster.leader()
        first, second = (node for node in cluster.nodes if node is not last)
        start_encoding(last, "2+1")
        history = History("released-past", last, **SSE_S3)
        released = [history, Identities("released", last, new_issuer())]
        wait_encoded(cluster, "2+1")
        fragments = fragments_of(last)
        clients, acknowledged = [s3_client(node) for node in cluster.nodes], {}
        clients[0].create_bucket(Bucket=LOAD_BUCKET)

        with under_load(clients, acknowledged):
            first.kill()  # This build must recover the journal of 0.9.0.
            start_upgraded(cluster, first)
        identities = Identities("mixed", first, new_issuer())
        mixed = [History("mixed-past", first), identities]
        wait_encoded(cluster, "2+1")

        # Of two nodes, at least one has a data fragment, so each blob is read with its parity.
        for node, reads in (
            (second, [(first, released), (last, mixed)]),
            (last, [(second, released)]),
        ):
            stop(cluster, node)
            cluster.leader(deadline_s=WAIT_S)
            for reader, stored in reads:
                cluster.wait_ready([reader], deadline_s=WAIT_S)
                for each in stored:
                    each.check(reader)
            start_upgraded(cluster, node)
            check_digests(cluster)
        assert fragments <= fragments_of(last), "an upgrade replaces no fragment"

        for path in (path for blob in fragments for path in files_of(cluster, blob)):
            if path.is_relative_to(last.data):
                path.unlink()
        run(last, "scrub", "--now")
        wait_encoded(cluster, "2+1")
        assert fragments - fragments_of(last), "the deleted fragments are rebuilt"
        for each in released:
            each.change(last)
        for key, body in acknowledged.items():
            assert clients[0].get_object(Bucket=LOAD_BUCKET, Key=key)["Body"].read() == body, key
        check_digests(cluster)
        stop_and_verify(cluster)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems always sync")
def test_catalog_that_a_power_cut_tore_is_restored_by_either_release(tmp_path, old):
    with Cluster(tmp_path, count=1, environment=ALWAYS_SLOW) as cluster:
        start_released(cluster, old)
        writer = Writer(cluster)
        node = writer.node
        make_bucket(node)
        writer.lose_unsynced_pages()

        assert backups.succeed("verify", node.data)["clean"]
        start_upgraded(cluster, node)
        check_all(cluster, writer.written)

        # The way back stays open, also from a checkpoint of this build.
        writer.lose_unsynced_pages()
        start_released(cluster, old)
        check_all(cluster, writer.written)
        stop(cluster, node)
        start_upgraded(cluster, node)
        run_json(node, "cluster", "raise-level", "--yes")
        writer.lose_unsynced_pages()
        node.program = old
        cluster.start_node(node)
        assert node.process.wait(WAIT_S) == 2
        node.process = None
        start_upgraded(cluster, node)
        check_all(cluster, writer.written)
