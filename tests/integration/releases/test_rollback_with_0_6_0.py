"""Rollbacks and forks while a member runs 0.6.0, and once it is upgraded."""

import pytest

from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import catalog_view, have_equal_digests
from tests.support.cluster.releases import RELEASE_0_6_0, checkout
from tests.support.cluster.shell import output, refusal
from tests.support.cluster.stalled_tasks import spoil

DUE = {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2001-01-01T00:00Z"}}]}


def roll_back(node, bucket):
    """Return the aspects that a rollback reports, and the feature level afterwards."""
    task = output(f"snapshot rollback {bucket} old --yes --json --data {node.data}")
    with catalog_view(node) as view:
        return [each["aspect"] for each in task["protection_differences"]], view.level()


@pytest.mark.long
def test_rollback_reports_due_rules_until_every_member_can_pause_them(tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        new, _, old = cluster.nodes
        old.program = checkout(RELEASE_0_6_0, tmp_path)
        cluster.start()
        cluster.wait(lambda: new.status()["level"] == 14, "the level of 0.6.0 is adopted")
        spoil(new, "plain")
        for bucket in ("mixed", "upgraded"):
            spoil(new, bucket).put_bucket_lifecycle_configuration(
                Bucket=bucket, LifecycleConfiguration=DUE
            )
        assert roll_back(new, "mixed") == (["lifecycle"], 14)
        assert "every node" in refusal(
            f"bucket fork plain fork --keep-encryption --data {new.data}"
        )
        assert "cannot report" in refusal(f"bucket fork plain fork --strict --data {old.data}")
        cluster.wait(lambda: have_equal_digests(cluster), "all members agree")

        cluster.stop_node(old)
        old.program = REPOSITORY
        cluster.start_node(old)
        cluster.wait_ready()
        cluster.wait_in_sync()

        assert roll_back(old, "plain") == ([], 14)
        assert roll_back(old, "upgraded") == (["lifecycle_pause"], 15)
