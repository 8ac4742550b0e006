"""A watcher of a directory wakes up when the directory is taken away, and not otherwise."""

import select

import pytest

from sos.host.filesystem.path_events import PathEvents
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs


def has_woken(events):
    poller = select.poll()
    poller.register(events, select.POLLIN)
    is_ready = bool(poller.poll(0))
    events.clear()
    return is_ready


@pytest.mark.parametrize("moved", ["drive", "drive/record"])
def test_removal_wakes_the_watcher(tmp_path, moved):
    (tmp_path / "drive/record").mkdir(parents=True)
    events = PathEvents(str(tmp_path / "drive"))
    (tmp_path / moved).rename(tmp_path / "elsewhere")
    assert has_woken(events)
    assert not all(has_woken(events) for _ in range(10))  # Any mount on the machine is an event.


@needs("tmpfs")
def test_mount_wakes_the_watcher(tmp_path):
    events = PathEvents(str(tmp_path))
    with tmpfs.small_disk(tmp_path, 1 << 20):
        assert has_woken(events)


def test_path_that_cannot_be_watched_is_polled_more_often(tmp_path):
    events = PathEvents(str(tmp_path / "missing"))
    events.clear()
    assert events.poll_s < PathEvents(str(tmp_path)).poll_s
