"""The classes of disks begin at the thresholds that the manual gives."""

import pytest

from sos.base.disk_health import DiskClass, classify


@pytest.mark.parametrize(
    ("measured", "expected"),
    [
        ({}, DiskClass.FAST),
        ({"sync_s": 0.003}, DiskClass.FAST),
        ({"sync_s": 0.0031}, DiskClass.ROTATING),
        ({"sync_s": 0.099, "unfinished_s": 1.99}, DiskClass.ROTATING),
        ({"sync_s": 0.1}, DiskClass.SLOW),
        ({"sync_s": 0.001, "unfinished_s": 2}, DiskClass.STALLED),
        ({"sync_s": 1, "unfinished_s": 3.9, "cluster_s": 1}, DiskClass.SLOW),
        ({"sync_s": 1, "unfinished_s": 4, "cluster_s": 1}, DiskClass.STALLED),
        ({"unfinished_s": 29.9}, DiskClass.STALLED),
        ({"unfinished_s": 30}, DiskClass.HUNG),
        ({"unfinished_s": 30, "cluster_s": 30}, DiskClass.HUNG),  # Also if all disks hang.
    ],
)
def test_class_follows_the_typical_sync_and_the_oldest_call(measured, expected):
    assert classify(**measured) is expected
