"""A real node that waits for a CPU does not blame its disk, whose syncs take half a millisecond."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from sos.base.disk_health import CHECKPOINT_SYNC_S, SLOW_SYNC_S
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import make_bucket, put_ok, until
from tests.support.faults import fast_syncs_site

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="needs tmpfs and CPU affinity"),
    pytest.mark.timeout(300),
]

WRITES = 12
PAUSE_S = 0.3


@pytest.fixture
def node(tmp_path):
    shutil.copy(fast_syncs_site.__file__, tmp_path / "sitecustomize.py")
    search_path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as directory,
        Cluster(Path(directory), count=1, test_mode=False) as cluster,
    ):
        (started,) = cluster.nodes
        started.prefix = ("env", f"PYTHONPATH={search_path}")
        cluster.start()
        make_bucket(started)
        yield started


@contextmanager
def outranked(core, site):
    """Give the core a low priority on one CPU, beside a program that is always busy."""
    cpu = {min(os.sched_getaffinity(0))}
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as busy:
        try:
            os.sched_setaffinity(busy.pid, cpu)
            for thread in map(int, os.listdir(f"/proc/{core}/task")):
                os.sched_setaffinity(thread, cpu)
                os.setpriority(os.PRIO_PROCESS, thread, min(os.nice(0) + 10, 19))
            yield
        finally:
            busy.kill()


@contextmanager
def beside_a_busy_thread(core, site):
    (site / "busy").touch()
    try:
        yield
    finally:
        (site / "busy").unlink()


@contextmanager
def paused_in_each_sync(core, site):
    has_ended = threading.Event()
    states = []

    def resume():
        while not has_ended.wait(PAUSE_S):
            states.append(Path(f"/proc/{core}/stat").read_text().rpartition(")")[2].split()[0])
            if states[-1] == "T":
                has_ended.wait(PAUSE_S)
                os.kill(core, signal.SIGCONT)

    resumer = threading.Thread(target=resume)
    resumer.start()
    (site / "pause").touch()
    try:
        yield
    finally:
        (site / "pause").unlink()
        has_ended.set()
        resumer.join()
        os.kill(core, signal.SIGCONT)
    assert states.count("T") >= WRITES


def reported_syncs_ms(node):
    """Write until the status has given the length of a sync ``WRITES`` times."""
    syncs_ms = []

    def has_enough():
        put_ok(node, "key", b"body", deadline_s=60.0)
        code, text = node.admin("/status", timeout_s=60.0)
        assert code == 200, text
        if (sync_ms := json.loads(text)["members"][0]["sync_ms"]) is not None:
            syncs_ms.append(sync_ms)
        return len(syncs_ms) >= WRITES

    until(has_enough, "the status gives the length of a sync", 120.0)
    return syncs_ms


@pytest.mark.parametrize("starved", [outranked, beside_a_busy_thread, paused_in_each_sync])
def test_fast_disk_stays_fast_while_cpu_is_short(node, tmp_path, starved):
    with starved(node.children()["core"], tmp_path):
        syncs_ms = reported_syncs_ms(node)

    assert max(syncs_ms) < CHECKPOINT_SYNC_S * 1000, syncs_ms
    assert "core.catalog.checkpoints" not in node.log_path.read_text()


def syncs_ms_during(node, seconds):
    ends_at = time.monotonic() + seconds
    syncs_ms = []
    while time.monotonic() < ends_at:
        syncs_ms += reported_syncs_ms(node)
    return syncs_ms


def test_fast_disk_stays_fast_when_a_thread_becomes_busy_under_load(node, tmp_path):
    """The estimate of the wait for the interpreter lock must not lag behind that wait."""
    syncs_ms_during(node, 1.5)

    with beside_a_busy_thread(node.children()["core"], tmp_path):
        syncs_ms = syncs_ms_during(node, 2.0)

    assert max(syncs_ms) < CHECKPOINT_SYNC_S * 1000, syncs_ms


def test_slow_disk_is_reported_while_cpu_is_short(node, tmp_path):
    (tmp_path / "slow").touch()

    with beside_a_busy_thread(node.children()["core"], tmp_path):
        syncs_ms = reported_syncs_ms(node)

    assert max(syncs_ms) >= SLOW_SYNC_S * 1000, syncs_ms
