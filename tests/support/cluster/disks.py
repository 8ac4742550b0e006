"""Helpers for tests of nodes with blob disks."""

import json
import os
import time
from contextlib import suppress

from sos.blob.store.layout import FAN_OUT
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.objects import (
    KIB,
    content,
    get,
    member_row,
    put_ok,
    until,
)

WAIT_S = 90.0
QUIET_S = 11  # Longer than two disk probes.


def blob_names(*directories):
    return {
        file.name for root in directories for name in FAN_OUT for file in (root / name).glob("*")
    }


def disk_flags(*directories):
    return [text for path in directories for text in ("--blob-dir", str(path))]


def run_sos(cluster, node, *arguments):
    return FORK_SERVERS.run(*arguments, variables=cluster.environment(node))


def run_disk(cluster, node, *arguments):
    return run_sos(cluster, node, "disk", *arguments, "--admin", f"127.0.0.1:{node.admin_port}")


def disk_ok(cluster, node, *arguments):
    result = run_disk(cluster, node, *arguments, "--json")
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def wait_state(cluster, node, path, state):
    def has_state():
        row = member_row(cluster, node.name) or {}
        disks = (row.get("storage") or {}).get("disks", ())
        return any(disk["path"] == str(path) and disk["state"] == state for disk in disks)

    until(has_state, f"{path} is {state}", WAIT_S)


def store_objects(node, prefix, count, size=32 * KIB):
    objects = {f"{prefix}{n}": content(f"{prefix}{n}", size) for n in range(count)}
    for key, body in objects.items():
        put_ok(node, key, body)
    return objects


def restart(cluster, node, flags):
    cluster.stop_node(node)
    node.flags = flags
    cluster.start_node(node)
    cluster.wait_ready([node])


def unmount(path):
    """Leave an empty directory at ``path``, as an unmount does. Return where the files are."""
    away = path.rename(path.with_name(f"{path.name}-away"))
    path.mkdir()
    return away


def wait_readable(node, objects):
    def reads_all():
        return all(get(node, key).body == body for key, body in objects.items())

    until(reads_all, "every object is read", WAIT_S)


def change_times(directories):
    """Sync each file first, because a write to a mapped page shows only if the page was clean."""
    times = {}
    for path in (path for one in directories for path in (one, *one.rglob("*"))):
        with suppress(FileNotFoundError):
            if path.is_file():
                with path.open("rb") as file:
                    os.fsync(file)
            times[str(path)] = path.stat().st_ctime_ns
    return times


def assert_writes_end(directories, meanwhile=lambda: None):
    for _ in range(5):
        before = change_times(directories)
        meanwhile()
        time.sleep(QUIET_S)
        if not (written := dict(before.items() ^ change_times(directories).items())):
            break
    assert not written
