"""Usage records disturb 0.8.0 neither as a peer nor after a downgrade."""

import pytest

from tests.support.cluster.objects import until
from tests.support.cluster.operator import s3_client
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.cluster.usage import usage
from tests.support.console_client import ConsoleClient
from tests.support.release.upgrades import site, stop

pytestmark = pytest.mark.timeout(600)


def test_report_names_the_older_member_and_a_downgrade_ignores_the_file(tmp_path):
    released = checkout(RELEASE_0_8_0, tmp_path)
    with site(tmp_path / "site", released, count=3) as cluster:
        new = cluster.nodes[0]
        old = cluster.nodes[-1]
        s3_client(new).create_bucket(Bucket="data")
        console = ConsoleClient(new).sign_in()
        missing = [{"name": old.name, "reason": "older_release"}]
        until(lambda: usage(console)["missing"] == missing, "the older member is named", 30)
        until(lambda: usage(console)["totals"]["requests"], "the others' traffic is shown", 30)
        assert "core.message" not in old.log_path.read_text()

        stop(cluster, new)
        assert (new.data / "usage_records").exists()
        new.program = released
        cluster.start_node(new)
        cluster.wait_in_sync()
        assert new.status()["version"] == "0.8.0"
        s3_client(new).head_bucket(Bucket="data")
