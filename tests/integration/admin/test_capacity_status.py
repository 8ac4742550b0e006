"""What a follower reports while the number of replicas changes and a node fails."""

from sos.admin.client import request_json
from sos.net.address import Address
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.runbooks import Runbook
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import KIB, content, make_bucket, put_ok

BLOBS = 12


def set_replicas(node, replicas):
    address = Address(host=node.host, port=node.admin_port)
    body = {"replicas": replicas, "confirm": True}
    request_json(address, "POST", "/cluster/replicas", body=body, root_secret_key=ROOT_SECRET_KEY)


def stored(status):
    return sum(row["replica_count"] or 0 for row in status["members"])


def wait_for_replicas(cluster, node, replicas):
    """Return the first status that shows no under-replicated blobs and no surplus."""

    def settled():
        status = node.status()
        if status is None:
            return None
        counts = status["replication"]
        if counts["under_replicated_blobs"] != 0:
            return None
        assert stored(status) >= replicas * BLOBS, "the status claims replicas that do not exist"
        return (
            status if stored(status) == replicas * BLOBS and status["tolerance"]["blobs"] else None
        )

    return cluster.wait(settled, f"every blob has {replicas} replicas", deadline_s=120)


def test_status_follows_the_number_of_replicas_and_a_failure(tmp_path):
    with Cluster(tmp_path) as cluster:
        for node, zone in zip(cluster.nodes, "abc", strict=True):
            node.flags += ["--zone", zone]
        cluster.start()
        leader = cluster.leader()
        follower, victim = (node for node in cluster.nodes if node is not leader)
        make_bucket(follower)
        for number in range(BLOBS):
            put_ok(follower, f"k{number}", content(f"k{number}", 40 * KIB))

        cluster.wait(
            lambda: (now := follower.status()) and stored(now) == 3 * BLOBS,
            "the leader has counted the writes",
        )
        full = wait_for_replicas(cluster, follower, 3)
        assert full["replication"]["replicas"] == "all"
        assert full["tolerance"] == {"blobs": 2, "catalog": 1, "zones": 1}
        assert [(row["role"], row["zone"]) for row in full["members"]] == [
            ("voter", zone) for zone in "abc"
        ]
        assert full["storage"]["catalog_bytes"] > 0 < full["storage"]["journal_bytes"]

        set_replicas(follower, 2)
        two = wait_for_replicas(cluster, follower, 2)
        assert two["tolerance"] == {"blobs": 1, "catalog": 1, "zones": 1}
        rooms = [row["storage"]["disks"][0]["free_bytes"] for row in two["members"]]
        assert min(rooms) < two["usable_bytes"] < sum(rooms) / 2 < two["raw_bytes"]

        set_replicas(follower, 3)
        assert wait_for_replicas(cluster, follower, 3)["tolerance"]["blobs"] == 2

        victim.kill()
        cluster.wait(
            lambda: (
                (now := follower.status())
                and now["replication"]["under_replicated_blobs"] == BLOBS
                and now["tolerance"] == {"blobs": 1, "catalog": 0, "zones": 0}
                and now["health"] == "degraded"
                and Runbook.UNDER_REPLICATED in {finding.runbook for finding in diagnose(now)}
            ),
            "the follower reports the lost replicas",
            deadline_s=60,
        )
        cluster.wait(
            lambda: (
                (now := follower.status())
                and ("peer_down", victim.name)
                in {(one["code"], one["peer"]) for one in now["coded_warnings"]}
            ),
            "the follower's warning has a code",
        )
        sample = f'sos_under_replicated_blobs{{process="core"}} {BLOBS}.0'
        cluster.wait(lambda: sample in follower.admin("/metrics")[1], "the metrics agree")
