"""A disk error never looks like an absent file where that would hide a store or lift a guard."""

import errno
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DISK, ConfigProblems, StartRefused
from sos.base.timing.clock import SystemIds
from sos.blob.disks.record import DiskRecord
from sos.cli.minio.volumes import make_request
from sos.cli.minio_variables import Variables
from sos.cli.offline.drives import data_paths
from sos.cli.target.directories import _intact_drive
from sos.cli.trials.demo_setup import DEMO_STATE_FILE, preparing
from sos.cluster.bootstrap.identity import lock_stopped
from sos.cluster.bootstrap.quarantine import mark_only_copies
from sos.cluster.disks.enrolment import DiskRefused, enrol
from sos.config import restored_settings
from sos.config.drive_paths import RECORD_NAME, STORE_NAME, has_store, store_of
from sos.config.loader import load
from sos.host.storage.disk import SystemDisk
from sos.tools.movers.conversion.source import Source
from sos.tools.movers.conversion.state import read_state
from sos.tools.movers.importer.sources.local_store import _is_converted
from tests.support.faults.calls import damage_inodes

MINIO_FORMAT = ".minio.sys/format.json"


def create(root, name):
    path = root / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    return path


@pytest.mark.parametrize(
    ("name", "damaged", "ask"),
    [
        ("identity", "identity", has_store),
        (RECORD_NAME, RECORD_NAME, has_store),
        (".sos/identity", STORE_NAME, store_of),
        (".sos/identity", ".sos/identity", lambda path: _is_converted(Path(path))),
        (".sos-converted", ".sos-converted", lambda path: _is_converted(Path(path))),
        ("quarantine/old/why", "quarantine/old", lambda path: mark_only_copies(SystemDisk(), path)),
        (DEMO_STATE_FILE, DEMO_STATE_FILE, lambda path: preparing(path, 3).__enter__()),
    ],
)
def test_lookup_raises_the_disk_error(tmp_path, monkeypatch, name, damaged, ask):
    create(tmp_path, name)
    damage_inodes(monkeypatch, tmp_path / damaged)

    with pytest.raises(OSError, match="Input/output error") as raised:
        ask(str(tmp_path))

    assert raised.value.errno == errno.EIO


@pytest.mark.parametrize("flags", [{}, {"name": "n1"}])
@pytest.mark.parametrize("name", ["identity", ".minio.sys", STORE_NAME])
def test_settings_of_a_failing_directory_blame_its_disk(tmp_path, monkeypatch, name, flags):
    damage_inodes(monkeypatch, create(tmp_path, name))

    with pytest.raises(StartRefused, match="I/O errors") as raised:
        load({"data": str(tmp_path)} | flags, environment={})

    assert raised.value.exit_code == EXIT_DISK


def test_unreadable_restrictions_are_not_lifted(tmp_path, monkeypatch):
    damage_inodes(monkeypatch, create(tmp_path, restored_settings.FILE_NAME))
    monkeypatch.setattr(Path, "read_bytes", lambda path: path.stat())

    with pytest.raises(ConfigProblems, match="Input/output error"):
        restored_settings.recorded_restrictions(str(tmp_path))


@pytest.mark.parametrize("name", ["identity", ".sos/identity", ".sos-converted", MINIO_FORMAT])
def test_conversion_knows_that_a_fault_may_hide_a_store(tmp_path, monkeypatch, name):
    damage_inodes(monkeypatch, create(tmp_path, name))

    assert read_state(str(tmp_path)).has_disk_fault


@pytest.mark.parametrize("is_converted", [False, True])
def test_unreadable_format_of_minio_is_not_called_absent(tmp_path, monkeypatch, is_converted):
    damage_inodes(monkeypatch, create(tmp_path, MINIO_FORMAT))
    request = make_request([str(tmp_path)], (), Variables({}))

    with pytest.raises(StartRefused, match="I/O errors"):
        Source(request, is_converted=is_converted)


def test_failing_directory_is_not_locked_or_enrolled(tmp_path, monkeypatch):
    create(tmp_path, "file")
    damage_inodes(monkeypatch, tmp_path)

    with pytest.raises(StartRefused, match="Input/output error"):
        lock_stopped(SystemDisk(), str(tmp_path))
    with pytest.raises(DiskRefused, match="Input/output error"):
        enrol(DiskRecord(cluster="ab", node="n1"), str(tmp_path), data="/none", ids=SystemIds())


def test_commands_skip_a_failed_drive_of_a_range(tmp_path, monkeypatch, capfd):
    create(tmp_path, "d2/root-keys")
    damage_inodes(monkeypatch, create(tmp_path, f"d1/{STORE_NAME}"))
    paths = [f"{tmp_path}/d1", f"{tmp_path}/d2"]

    assert _intact_drive(f"{tmp_path}/d{{1...2}}") == paths[1]
    assert data_paths(paths) == paths
    assert "Traceback" not in capfd.readouterr().err
