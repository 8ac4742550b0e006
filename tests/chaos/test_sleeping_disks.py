"""Commands that meet sleeping disks, each of which needs nearly the longest allowed spin-up."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from sos.base.limits import SPIN_UP_S_MAX
from tests.support.cluster import backups
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import BUCKET, make_bucket, put_ok, until
from tests.support.console_client import ConsoleClient
from tests.support.faults.capabilities import needs, run_in_jail
from tests.support.faults.slow_disks import slow_volume_supply

pytestmark = [needs("slow-disks"), pytest.mark.timeout(480), pytest.mark.long]

WAIT_S = 120.0


def spin_up(volume, pause):
    """End the pause of a disk a while after the first request has reached it."""
    with pause:
        until(volume.held_requests, "a request reaches the disk", WAIT_S)
        time.sleep(SPIN_UP_S_MAX - 1)


def command(*words):
    with backups.started(*words) as process:
        done = backups.finished(process)
    assert done.returncode == 0, done


def commands_wait(directory, count):
    directory = Path(directory)
    flags = ("--let-disks-sleep", "true")
    with (
        slow_volume_supply(directory / "images") as new_volume,
        Cluster(directory, count=int(count), flags=flags, test_mode=False) as cluster,
    ):
        volumes = [new_volume(node.data) for node in cluster.nodes]
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        node = cluster.nodes[0]
        admin = backups.admin(node)
        make_bucket(node)
        put_ok(node, "blob", bytes(100_000))
        command("backup", "create", directory / "earlier", *admin)
        console = ConsoleClient(node).sign_in()
        source = ("--endpoint", node.endpoint)

        def create_bucket_in_console():
            reply = console.s3("PUT", "from-console")
            assert reply.status == 200, reply.body

        work = [
            partial(command, "backup", "create", directory / "backup", *admin),
            partial(command, "user", "create", "anna", *admin),
            partial(
                command,
                "restore",
                directory / "earlier",
                "--bucket",
                BUCKET,
                "--into",
                "back",
                *admin,
            ),
            partial(command, "snapshot", "create", BUCKET, "monday", *source),
            partial(command, "scrub", "--now", *admin),
            partial(command, "compact", *admin),
            partial(console.new_key, access="read"),
            create_bucket_in_console,
        ]
        for volume in volumes:
            volume.sync()
            pause = ExitStack()
            pause.enter_context(volume.paused())
            work.append(partial(spin_up, volume, pause))
        with ThreadPoolExecutor(len(work)) as pool:
            results = [pool.submit(step) for step in work]
        errors = [result.exception() for result in results]
        assert not any(errors), errors


@pytest.mark.parametrize("count", ["1", "3"])
def test_commands_and_the_console_wait_for_a_spin_up(tmp_path, count):
    run_in_jail(commands_wait, tmp_path, count)
