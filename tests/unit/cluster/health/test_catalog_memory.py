"""Doctor reports catalogs that have outgrown memory on slow disks."""

import pytest

from sos.base.limits import GIB
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.runbooks import Runbook


def findings(count=1, *, is_drive=False, sync_ms=None, **changes):
    cache = {"catalog_live_bytes": 4 * GIB, "memory_bytes": 4 * GIB, "has_slow_reads": True}
    storage = {"is_drive": is_drive, "cache": cache | changes}
    members = [{"name": f"n{n}", "storage": storage, "sync_ms": sync_ms} for n in range(count)]
    older = {"name": "older", "storage": {}}
    status = {"cluster_id": "c", "node": "n0@1", "members": [*members, older]}
    return [found for found in diagnose(status) if found.runbook is Runbook.CATALOG_TOO_LARGE]


@pytest.mark.parametrize(("has_limit", "word"), [(False, "machine's"), (True, "cgroup's")])
def test_advised_memory_ends_the_finding(has_limit, word):
    (finding,) = findings(has_memory_limit=has_limit)
    assert word in finding.do
    assert "to 6 GiB" in finding.do
    assert not findings(memory_bytes=6 * GIB)


def test_ssd_is_reported_only_while_it_is_slow():
    assert not findings(has_slow_reads=False)
    assert findings(has_slow_reads=False, sync_ms=200)


def test_drives_share_one_memory_but_machines_do_not():
    assert not findings(4, memory_bytes=8 * GIB)
    (finding,) = findings(4, is_drive=True, memory_bytes=8 * GIB)
    assert "the catalogs of 4 drives take 16" in finding.what
    assert "--blob-dir" not in finding.do
