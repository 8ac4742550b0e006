"""Repair, rebalancing and membership changes with two replicas of each blob."""

import pytest

from tests.support.cluster.balancing import (
    is_balanced,
    is_out,
    is_repaired,
    replicas_by_name,
    set_repair_after,
    set_replicas,
)
from tests.support.cluster.membership import address_of, member, refused, remove
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    blobs_on_disk,
    content,
    get_settled,
    make_bucket,
    put_ok,
    referenced_blobs,
)

BODIES = {f"key-{number}": content(str(number), 20_000) for number in range(48)}
WAIT_S = 120


def check_bodies(node):
    for key, body in BODIES.items():
        assert get_settled(node, key).body == body, key


def check_files(cluster):
    """Wait until every listed replica is a file on its holder."""

    def are_present():
        files = {node.name: blobs_on_disk(node) for node in cluster.nodes}
        return all(
            record.blob in files[name]
            for record in referenced_blobs(cluster.nodes[0])
            for holder in record.holders
            if (name := holder.partition("@")[0]) in files
        )

    cluster.wait(are_present, "the listed replicas exist", deadline_s=WAIT_S)


@pytest.mark.timeout(600)  # The steps share one cluster, and each waits for background work.
def test_replicas_follow_a_join_a_loss_a_return_and_a_removal(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, second, third = cluster.nodes

        def wait(condition, what):
            cluster.wait(condition, what, deadline_s=WAIT_S)

        make_bucket(first)
        for key, body in BODIES.items():
            put_ok(first, key, body)
        cluster.wait_in_sync()

        set_replicas(first, 3)
        assert "each blob needs 3 replicas" in refused(first, "remove", third.name)
        assert not any(row["leaving"] for row in first.status()["members"])

        set_replicas(first, 2)
        wait(lambda: is_balanced(first), "the surplus replicas are dropped")
        assert replicas_by_name(first).total() == 2 * len(BODIES)

        fourth = cluster.new_node("n4", join=cluster.nodes)
        cluster.start_node(fourth)
        added = member(first, "add", f"n4={address_of(fourth)}", "--wait", str(WAIT_S))
        assert added.code == 0, added
        wait(lambda: is_balanced(first), "the new member has its share")
        assert replicas_by_name(first)["n4"] > 0

        set_repair_after(first, 2)
        fourth.kill()
        wait(lambda: is_out(first, "n4") and is_repaired(first), "the lost replicas are restored")
        check_bodies(second)

        set_repair_after(first, 600)
        cluster.start_node(fourth)
        wait(lambda: not is_out(first, "n4") and is_balanced(first), "n4 has its share again")

        remove(cluster, third, asked=first)
        wait(lambda: replicas_by_name(first).total() == 2 * len(BODIES), "each blob has two")
        check_files(cluster)
        check_bodies(fourth)
