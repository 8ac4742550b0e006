"""After a real power cut, a catalog without its journal names no file that was collected."""

import shutil
from pathlib import Path

import pytest

from sos.host.filesystem.files import sync_path
from tests.support.cluster.disks import assert_writes_end
from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    check_all,
    content,
    get_settled,
    make_bucket,
    put_ok,
    until,
)
from tests.support.faults.capabilities import needs, run_in_jail
from tests.support.faults.drives import Condition, drive_supply

ENVIRONMENT = {"SOS_TEST_UNLINK_DELAY_S": "1", "SOS_TEST_SLOW_SYNC_S": "3600"}


def cut_the_power_after_an_unlink(directory):
    directory = Path(directory)
    with drive_supply(directory / "images", "ext4") as new_drive:
        drive = new_drive()
        drive.mount(directory / "drive")
        with Cluster(directory / "logs", count=1, environment=ENVIRONMENT) as cluster:
            (node,) = cluster.nodes
            node.data.parent.mkdir(parents=True, exist_ok=True)
            node.data.symlink_to(drive.path)
            cluster.start()
            make_bucket(node)
            assert_writes_end([drive.path])  # Any later commit would make the overwrite durable.
            put_ok(node, "key", content("old", 20_000))
            assert get_settled(node, "key").status == 200  # A read makes the catalog commit.
            (old_file,) = node.data.glob("blobs/??/*")
            put_ok(node, "key", new := content("new", 20_000))
            assert get_settled(node, "key").status == 200
            until(lambda: not old_file.exists(), "the old file is unlinked", 60)
            sync_path(old_file.parent)

            drive.set_condition(Condition.FAILING)
            node.kill()
            drive.pull()
            drive.mount(directory / "drive")
            shutil.rmtree(node.data / "journal")
            recovered = run_sos("recover", str(node.data), "--only", node.name, "--yes")

            assert recovered.returncode == 0, recovered.stderr
            cluster.start()
            check_all(cluster, {"key": new})


@needs("ext4")
@pytest.mark.long
@pytest.mark.timeout(300)
def test_recovered_catalog_names_no_collected_file(tmp_path):
    run_in_jail(cut_the_power_after_an_unlink, tmp_path)
