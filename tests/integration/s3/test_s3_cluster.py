"""S3 on three real nodes: each serves all acknowledged writes, even after losing data or a peer."""

import hashlib
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from sos.base.limits import MIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.s3.raw_client import Credentials, RawClient, RawResponse

BUCKET = "cluster"
LARGE = hashlib.sha256(b"cluster").digest() * (5 * MIB // 32)


def client_of(node: TestNode) -> RawClient:
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    return RawClient("127.0.0.1", node.s3_port, credentials)


def send(node: TestNode, method: str, path: str, **more: object) -> RawResponse:
    with client_of(node) as client:
        return client.request(method, path, **more)  # type: ignore[arg-type]


def blob_files(node: TestNode) -> list[Path]:
    """Return the replica files on a node's disk."""
    return [path for path in node.data.glob("blobs/??/*") if path.is_file()]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start()
        assert send(cluster.nodes[0], "PUT", f"/{BUCKET}").status == 200
        yield cluster


def test_write_is_immediately_visible_on_every_node(cluster: Cluster) -> None:
    """A write through one node can immediately be read, listed and deleted through the others."""
    nodes = cluster.nodes
    clients = [client_of(node) for node in nodes]

    for number in range(60):
        writer, reader, lister = (clients[(number + offset) % 3] for offset in range(3))
        path, body = f"/{BUCKET}/k{number:02d}", b"%d" % number
        assert writer.request("PUT", path, body=body).status == 200
        assert reader.request("GET", path).body == body
        page = lister.request("GET", f"/{BUCKET}", query=[("prefix", f"k{number:02d}")])
        assert page.xml().findtext("Contents/Key") == f"k{number:02d}"
        assert reader.request("DELETE", path).status == 204
        assert writer.request("HEAD", path).status == 404
    for client in clients:
        client.close()


def test_blobs_are_read_through_every_node(cluster: Cluster) -> None:
    """A blob is stored on at least a write quorum, and every node serves it, including ranges."""
    assert send(cluster.nodes[0], "PUT", f"/{BUCKET}/large", body=LARGE).status == 200

    for node in cluster.nodes:
        assert send(node, "GET", f"/{BUCKET}/large").body == LARGE
        part = send(node, "GET", f"/{BUCKET}/large", headers={"range": "bytes=1048575-1048576"})
        assert part.body == LARGE[1048575:1048577]


def test_one_of_many_racing_creators_wins(cluster: Cluster) -> None:
    """Of several If-None-Match writers across all nodes, one gets 200 and the rest get 412."""
    for race in range(5):
        barrier = threading.Barrier(9)
        outcomes: list[tuple[int, int]] = []

        def create(
            number: int,
            race: int = race,
            barrier: threading.Barrier = barrier,
            outcomes: list[tuple[int, int]] = outcomes,
        ) -> None:
            with client_of(cluster.nodes[number % 3]) as client:
                client.connect()
                barrier.wait()
                answer = client.request(
                    "PUT",
                    f"/{BUCKET}/race{race}",
                    body=b"%d" % number,
                    headers={"if-none-match": "*"},
                )
                outcomes.append((answer.status, number))

        threads = [threading.Thread(target=create, args=(number,)) for number in range(9)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

        assert sorted(status for status, _ in outcomes) == [200] + [412] * 8
        (winner,) = [number for status, number in outcomes if status == 200]
        for node in cluster.nodes:
            assert send(node, "GET", f"/{BUCKET}/race{race}").body == b"%d" % winner


@pytest.mark.parametrize("damage", ["flipped bit", "truncated", "missing"])
def test_bad_local_replica_falls_back_to_a_peer(cluster: Cluster, damage: str) -> None:
    """A GET never returns wrong bytes. It falls back to a peer within the same response."""
    # Compare by name, because the replica that the previous case damaged may be repaired only now.
    before = {path.name for node in cluster.nodes for path in blob_files(node)}
    key = damage.replace(" ", "-")
    assert send(cluster.nodes[0], "PUT", f"/{BUCKET}/{key}", body=LARGE).status == 200
    node = cluster.nodes[1]
    (path,) = cluster.wait(
        lambda: [path for path in blob_files(node) if path.name not in before],
        "node 2 holds the new blob",
    )
    if damage == "missing":
        path.unlink()
    else:
        content = bytearray(path.read_bytes())
        content[3 * MIB] ^= 1
        path.write_bytes(content if damage == "flipped bit" else content[: 2 * MIB])

    answers = [send(node, "GET", f"/{BUCKET}/{key}") for _ in range(2)]

    assert [answer.body == LARGE for answer in answers] == [True, True]


def test_leader_crash_loses_no_acknowledged_write(tmp_path: Path) -> None:
    """After kill -9 of the leader, the survivors accept writes and have every acknowledged key."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        leader = cluster.leader()
        survivors = [node for node in cluster.nodes if node is not leader]
        assert send(survivors[0], "PUT", f"/{BUCKET}").status == 200
        acknowledged: dict[str, bytes] = {}

        def write(number: int, node: TestNode) -> bool:
            body = b"%d " % number * (1 if number % 2 else 40_000)
            try:
                answer = send(node, "PUT", f"/{BUCKET}/k{number}", body=body)
            except EOFError, OSError:
                return False
            if answer.status == 200:
                acknowledged[f"k{number}"] = body
            return answer.status == 200

        for number in range(20):
            assert write(number, cluster.nodes[number % 3])
        leader.kill()
        cluster.wait(
            lambda: write(len(acknowledged), survivors[0]), "the survivors accept writes again"
        )
        for number in range(100, 120):
            assert write(number, survivors[number % 2])

        for node in survivors:
            for key, body in acknowledged.items():
                assert send(node, "GET", f"/{BUCKET}/{key}").body == body
        cluster.start_node(leader)
        cluster.wait_ready([leader])
        for key, body in acknowledged.items():
            assert send(leader, "GET", f"/{BUCKET}/{key}").body == body
