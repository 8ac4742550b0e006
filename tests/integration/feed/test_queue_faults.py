"""Three real nodes send events to a real broker, while the broker and the leader fail."""

import itertools
import signal
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.brokers.targets import BROKERS, create_target, object_of, wait_for_events
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import BUCKET, enable_versioning, make_bucket, metric, until
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.webhooks import DEADLINE_S, notify, wait_for_status

pytestmark = pytest.mark.timeout(600)

KEYS = [f"object-{number}" for number in range(6)]
PAUSE_S = 0.02


@contextmanager
def overwriting(cluster):
    """Overwrite KEYS through all nodes. Yields the versions that were acknowledged so far."""
    acknowledged = []
    stopping = threading.Event()

    def write(node):
        with closing(s3_client(node)) as s3:
            for key in itertools.cycle(KEYS):
                if stopping.wait(PAUSE_S):
                    return
                try:
                    acknowledged.append(s3.put_object(Bucket=BUCKET, Key=key)["VersionId"])
                except BotoCoreError, ClientError:
                    continue  # The node is down, or there is no leader.

    with ThreadPoolExecutor(len(cluster.nodes)) as pool:
        writers = [pool.submit(write, node) for node in cluster.nodes]
        try:
            yield acknowledged
        finally:
            stopping.set()
    for writer in writers:
        writer.result()


def stored_versions(s3):
    """Return the version ids of each key, oldest first."""
    versions = defaultdict(list)
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET):
        for version in page["Versions"]:
            versions[version["Key"]].insert(0, version["VersionId"])
    return versions


def wait_until_delivering(cluster):
    """Wait until the current leader has delivered more events."""
    series = 'sos_webhook_requests_total{process="gateway-0",result="delivered",webhook="queue"}'
    leader = cluster.leader()
    before = metric(leader, series)
    until(lambda: metric(leader, series) > before + 20, "the leader delivers", DEADLINE_S)


@pytest.mark.parametrize("kind", BROKERS)
def test_no_event_is_missing_after_the_broker_and_the_leader_die(tmp_path, kind):
    (tmp_path / "nodes").mkdir()
    with BROKERS[kind](tmp_path / "broker") as broker, Cluster(tmp_path / "nodes") as cluster:
        cluster.start()
        cluster.wait_in_sync()
        node = cluster.nodes[0]
        make_bucket(node)
        enable_versioning(node)
        run_json(node, "webhook", "create", "queue", create_target(broker, "events"))
        s3 = s3_client(node)
        notify(s3, BUCKET, "queue")

        with overwriting(cluster) as acknowledged:
            wait_until_delivering(cluster)
            # A frozen broker's socket still takes bytes, which are lost when it is killed.
            broker.send_signal(signal.SIGSTOP)
            count = len(acknowledged)
            until(lambda: len(acknowledged) > count + 30, "writes continue", DEADLINE_S)
            broker.stop()
            wait_for_status(node, "queue", lambda row: row["last_error"])
            broker.start()
            wait_until_delivering(cluster)

            leader = cluster.leader()
            leader.kill()
            wait_until_delivering(cluster)
            cluster.start_node(leader)

        cluster.wait_in_sync()
        s3.put_object(Bucket=BUCKET, Key="last")
        wait_for_status(node, "queue", lambda row: not row["lag_s"] and not row["last_error"])
        wait_for_events(broker, "events", ["last"])
        received = defaultdict(dict)  # A repeated event keeps the place of its first message.
        for message in broker.messages("events"):
            fields = object_of(message)
            received[fields["key"]].setdefault(fields["versionId"])
        stored = stored_versions(s3)
        s3.close()

    assert {key: list(versions) for key, versions in received.items()} == stored
    assert set(acknowledged) <= set(itertools.chain(*stored.values()))
