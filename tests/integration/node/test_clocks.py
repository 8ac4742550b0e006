"""Write order, elections and read barriers do not depend on a node's wall clock."""

import os
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from sos.base.errors import EXIT_USAGE
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.s3.raw_client import VERSIONING_ENABLED, Credentials, RawClient, RawResponse

HOUR_S = 3600.0
BUCKET = "clocks"


@dataclass(kw_only=True)
class ClockedNode:
    """A node whose wall clock the test controls."""

    node: TestNode
    file: Path
    offset_s: float = 0.0

    def shift(self, offset_s: float) -> None:
        """Set the clock offset. It takes effect at once in every process of the node."""
        temporary = self.file.with_suffix(".new")
        temporary.write_text(str(offset_s))
        os.rename(temporary, self.file)
        self.offset_s = offset_s

    def request(
        self,
        method: str,
        key: str = "",
        body: bytes = b"",
        *,
        at_own_time: bool = True,
        query: tuple[tuple[str, str], ...] = (),
    ) -> RawResponse:
        """Send a request signed with this node's time, or the real time without ``at_own_time``."""
        credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
        with RawClient(host="127.0.0.1", port=self.node.s3_port, credentials=credentials) as client:
            if at_own_time:
                client.signer.now = time.time() + self.offset_s
            path = f"/{BUCKET}/{key}" if key else f"/{BUCKET}"
            return client.request(method, path, query=query, body=body)


def _clocked(cluster: Cluster, directory: Path) -> list[ClockedNode]:
    clocked = []
    for node in cluster.nodes:
        file = directory / f"{node.name}.clock"
        node.environment["SOS_TEST_CLOCK_FILE"] = str(file)
        clocked.append(ClockedNode(node=node, file=file))
    return clocked


def _index(response: RawResponse) -> int:
    text = response.header("x-sos-index")
    assert text is not None
    return int(text)


def _elections(cluster: Cluster) -> list[tuple[str, int]]:
    statuses = [node.status() for node in cluster.nodes]
    return [(status["leader"], status["term"]) for status in statuses if status]


def test_clock_jump_affects_only_signature_validity(
    tmp_path: Path,
) -> None:
    """P2: reads and writes through every node stay ordered when one clock jumps.

    The clock of the leader, and then that of a follower, jumps by +1 hour, -1 hour and +30 days.
    """
    with Cluster(tmp_path) as cluster:
        clocked = _clocked(cluster, tmp_path)
        cluster.start()
        cluster.wait_in_sync()
        leader = cluster.leader()
        assert clocked[0].request("PUT").status == 200
        before = _elections(cluster)
        leading = next(one for one in clocked if one.node is leader)
        following = next(one for one in clocked if one.node is not leader)
        index = 0
        for jumped in (leading, following):
            for offset_s in (HOUR_S, -HOUR_S, 30 * 24 * HOUR_S, 0.0):
                jumped.shift(offset_s)
                index = _write_and_read_everywhere(clocked, jumped, index)

        assert _elections(cluster) == before, "a clock jump caused an election"


def test_one_skewed_clock_expires_no_object(tmp_path: Path) -> None:
    """Lifecycle expiry requires the clocks of a majority.

    This test needs its own cluster, because a corrected clock counts as skewed until its node next
    reports the time.
    """
    # The period of the lifecycle scan is 60 times the sweep period.
    with Cluster(tmp_path, environment={"SOS_TEST_SWEEP_PERIOD_S": "0.01"}) as cluster:
        clocked = _clocked(cluster, tmp_path)
        cluster.start()
        cluster.wait_in_sync()
        leader = cluster.leader()
        assert clocked[0].request("PUT").status == 200
        assert clocked[0].request("PUT", "key", b"x").status == 200

        _expire_by_a_majority(cluster, clocked, next(one for one in clocked if one.node is leader))


def _expire_by_a_majority(
    cluster: Cluster, clocked: list[ClockedNode], leading: ClockedNode
) -> None:
    """Check that nothing expires while only one clock, even the leader's, is a month ahead."""
    old, past = next(one for one in clocked if one is not leading), "1970-01-02T00:00:00Z"
    rules = "".join(
        f"<Rule><Filter><Prefix>{prefix}</Prefix></Filter><Status>Enabled</Status>"
        f"<Expiration>{when}</Expiration></Rule>"
        for prefix, when in (("key", "<Days>1</Days>"), ("at-once", f"<Date>{past}</Date>"))
    )
    document = f"<LifecycleConfiguration>{rules}</LifecycleConfiguration>".encode()
    assert old.request("PUT", body=document, query=(("lifecycle", ""),)).status == 200

    def is_gone(reader: ClockedNode, key: str) -> bool:
        return reader.request("HEAD", key).status == 404

    def wait_for_scan() -> None:
        """Wait for a full lifecycle scan, using objects that are due at once as markers."""
        for _ in range(2):
            assert old.request("PUT", "at-once", b"x").status == 200
            cluster.wait(lambda: is_gone(old, "at-once"), "a lifecycle scan has finished")

    leading.shift(30 * 24 * HOUR_S)
    wait_for_scan()
    assert old.request("HEAD", "key").status == 200
    next(one for one in clocked if one is not leading).shift(30 * 24 * HOUR_S)
    cluster.wait(lambda: all(is_gone(one, "key") for one in clocked), "the object has expired")


def test_node_with_skewed_clock_rejects_time_sensitive_writes(tmp_path: Path) -> None:
    """P1: a node with a skewed clock rejects writes to buckets with lifecycle or Object Lock.

    An object dated a month back would expire at once, together with its previous version, and its
    retention period would already be over.
    """
    settings = {
        "lifecycle": b"<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status>"
        b"<Expiration><Days>7</Days></Expiration></Rule></LifecycleConfiguration>",
        "versioning": VERSIONING_ENABLED,
        "object-lock": b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
        b"</ObjectLockConfiguration>",
    }
    with Cluster(tmp_path) as cluster:
        good, _, skewed = _clocked(cluster, tmp_path)
        cluster.start()
        cluster.wait_in_sync()

        def configure(name: str) -> None:
            assert good.request("PUT", body=settings[name], query=((name, ""),)).status == 200

        def skewed_put() -> int:
            return skewed.request("PUT", "key", b"late").status

        assert good.request("PUT").status == 200
        configure("lifecycle")
        skewed.shift(-30 * 24 * HOUR_S)

        cluster.wait(lambda: skewed_put() == 503, "the node has detected its clock skew")
        assert b"clock" in skewed.request("DELETE", "key").body
        assert good.request("PUT", "key", b"good").status == 200
        assert skewed.request("GET", "key").body == b"good"
        assert good.request("DELETE", query=(("lifecycle", ""),)).status == 204
        configure("versioning")
        assert skewed_put() == 200
        configure("object-lock")
        assert skewed_put() == 503
        skewed.shift(0.0)
        cluster.wait(lambda: skewed_put() == 200, "the node accepts writes again")


def _write_and_read_everywhere(clocked: list[ClockedNode], jumped: ClockedNode, index: int) -> int:
    """Overwrite one key through each node, and read each value back through every node.

    Returns the log index of the last write.
    """
    for turn, writer in enumerate(clocked):
        body = f"{jumped.node.name} {jumped.offset_s} {turn}".encode()
        written = writer.request("PUT", "key", body)
        assert written.status == 200, (writer.node.name, written.code)
        for reader in clocked:
            read = reader.request("GET", "key")
            assert (read.status, read.body) == (200, body), reader.node.name
            assert _index(read) > index
        index = _index(written)
    refused = jumped.request("GET", "key", at_own_time=False)
    expected = (200, "") if jumped.offset_s == 0 else (403, "RequestTimeTooSkewed")
    assert (refused.status, refused.code) == expected
    return index


def test_unformed_node_exits_on_clock_skew(tmp_path: Path) -> None:
    """With a skew of over 15 minutes, the node prints one line of advice and writes nothing."""
    with Cluster(tmp_path) as cluster:
        *others, skewed = _clocked(cluster, tmp_path)
        skewed.shift(16 * 60.0)
        for one in others:
            cluster.start_node(one.node)
        cluster.start_node(skewed.node)
        process = skewed.node.process
        assert process is not None
        assert process.wait(timeout=40) == EXIT_USAGE
        skewed.node.process = None

        reported = [
            line for line in skewed.node.log_path.read_text().splitlines() if "sos: " in line
        ]

        assert len(reported) == 1
        assert "the clock of this node is more than 15 minutes away" in reported[0]
        assert "set it" in reported[0]
        assert not skewed.node.data.exists()
        skewed.shift(0.0)
        cluster.start_node(skewed.node)
        cluster.wait_ready()


@pytest.mark.parametrize("restarts", [False, True])
def test_formed_node_warns_of_clock_skew_and_keeps_serving(tmp_path: Path, restarts: bool) -> None:
    """A member with a skewed clock keeps serving and warns in its status, also after a restart."""
    with Cluster(tmp_path) as cluster:
        *_, off = _clocked(cluster, tmp_path)
        cluster.start()
        if restarts:
            assert cluster.stop_node(off.node) == 0
        off.shift(30 * 24 * HOUR_S)
        if restarts:
            cluster.start_node(off.node)
        cluster.wait_ready()

        def warns() -> bool:
            status = off.node.status()
            return status is not None and sum("clock" in w for w in status["warnings"]) == 2

        cluster.wait(warns, "the node warns of skew against both peers")
        if restarts:
            others = [node.status() for node in cluster.nodes if node is not off.node]
            assert all(
                any("n3" in warning and "clock" in warning for warning in status["warnings"])
                for status in others
                if status is not None
            )
        assert off.request("PUT").status in (200, 409)
        assert off.request("PUT", "key", b"body").status == 200

        def is_warning_cleared() -> bool:
            reported = [node.status() for node in cluster.nodes]
            return all(one is not None and "clock" not in str(one["warnings"]) for one in reported)

        off.shift(0)
        cluster.wait(is_warning_cleared, "no node warns of the corrected clock")
