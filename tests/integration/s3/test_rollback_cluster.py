"""A rollback of many batches on real nodes, whose leader dies while a consumer follows the feed."""

from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from sos.client import Client, Delete, Put
from sos.testing import Cluster

KEYS = [f"{number // 100:02}/{number % 100:02}" for number in range(4000)]
BATCHES = [KEYS[start : start + 100] for start in range(0, len(KEYS), 100)]


def folder_count(s3, bucket):
    return len(s3.list_objects_v2(Bucket=bucket, Delimiter="/").get("CommonPrefixes", ()))


@pytest.mark.long
@pytest.mark.timeout(300)
def test_consumer_hears_of_a_rollback_only_when_all_of_it_is_readable():
    with ThreadPoolExecutor() as pool, Cluster() as cluster:
        leader = cluster.leader()
        s3 = cluster.client((leader + 1) % 3)
        client = Client(s3)
        snapshots = client.snapshots("data")
        s3.create_bucket(Bucket="data")
        for batch in BATCHES:
            client.transaction("data", [Put(key, key) for key in batch])
        snapshots.create("good")
        for batch in BATCHES:
            client.transaction("data", [Delete(key) for key in batch])
        cluster.enable_changes("data")

        def consume():
            events = client.changes("data", follow=True, reconnect_s=60)
            first = next(events)
            assert folder_count(s3, "data") == len(BATCHES)
            return sorted(event.key for event in (first, *islice(events, len(KEYS) - 1)))

        def watch(_task):
            cluster.kill(leader)
            assert folder_count(s3, "data") in (0, len(BATCHES))

        consumer = pool.submit(consume)
        assert snapshots.rollback("good", progress=watch).restored == len(KEYS)

        assert consumer.result(timeout=120) == KEYS
        assert cluster.leader() != leader
        assert snapshots.fork("fork").restored == len(KEYS)
        assert s3.get_object(Bucket="fork", Key=KEYS[-1])["Body"].read().decode() == KEYS[-1]
