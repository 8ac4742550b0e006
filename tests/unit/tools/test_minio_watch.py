"""How long a silent MinIO could still be running."""

import errno
import json
import os
import time
from contextlib import nullcontext

import pytest

from sos.tools.movers.conversion.request import Request
from sos.tools.movers.conversion.watch import MinioWatch
from sos.tools.transfer.meter import Meter
from tests.support.samples.minio_system import config


def watch(drive, *, wrote_s_ago, stopped_s_ago=None, variables=(), stored=()):
    (drive / ".minio.sys/config").mkdir(parents=True)
    (drive / ".minio.sys/format.json").write_text('{"version": "1", "format": "fs"}')
    (drive / ".minio.sys/config/config.json").write_text(json.dumps(dict(stored)))
    ages_s = {"format.json": wrote_s_ago, "tmp/.trash": wrote_s_ago, "tmp": wrote_s_ago}
    if stopped_s_ago is not None:
        ages_s["buckets/.heal/mrf/list.bin"] = stopped_s_ago
    for name, age_s in ages_s.items():
        path = drive / ".minio.sys" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        os.utime(path, (0, time.time() - age_s))
    drives = (str(drive),)
    request = Request(
        volumes=drives,
        sources=drives,
        root_user="",
        kms_key="",
        minio_variables=dict(variables),
        progress=lambda: nullcontext(Meter()),
    )
    return MinioWatch(request)


@pytest.mark.parametrize(
    ("wrote_s_ago", "stopped_s_ago", "settings", "may_run"),
    [
        (30, None, {}, True),
        (30, 25, {}, False),
        (30, 40, {}, True),  # MinIO has started again.
        (600, None, {}, False),
        (600, None, {"variables": {"SCANNER_SPEED": "slowest"}}, True),
        (600, None, {"stored": config("scanner", "speed", "slowest")}, True),
        (600, None, {"stored": config("scanner", "cycle", "1h")}, True),
        (600, None, {"variables": {"SCANNER_CYCLE": "often"}}, False),
    ],
)
def test_silence_must_outlast_the_scanners_cycle(
    tmp_path, wrote_s_ago, stopped_s_ago, settings, may_run
):
    found = watch(tmp_path, wrote_s_ago=wrote_s_ago, stopped_s_ago=stopped_s_ago, **settings)
    assert (found.doubt_s() > 0) == may_run


@pytest.mark.parametrize(("wrote_s_ago", "stopped_s_ago"), [(3600, None), (30, 25)])
def test_minio_that_has_stopped_causes_no_wait(tmp_path, capsys, wrote_s_ago, stopped_s_ago):
    found = watch(tmp_path, wrote_s_ago=wrote_s_ago, stopped_s_ago=stopped_s_ago)
    before = (tmp_path / ".minio.sys/format.json").stat()
    found.wait_for_silence()
    found.wait_briefly()
    found.rule_out_reads()
    assert capsys.readouterr().err == ""
    assert (tmp_path / ".minio.sys/format.json").stat().st_ctime_ns == before.st_ctime_ns


def test_conversion_that_cannot_watch_reads_waits_only_for_an_idle_minio(
    tmp_path, capsys, monkeypatch
):
    found = watch(tmp_path, wrote_s_ago=30, variables={"SCANNER_SPEED": "slowest"})
    refused = []

    def refuse(path, **_):
        refused.append(path)
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr("os.utime", refuse)
    found.wait_briefly()
    assert refused
    assert "waiting" not in capsys.readouterr().err
