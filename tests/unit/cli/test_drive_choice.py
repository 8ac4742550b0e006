"""The choice of the drive from which a command reads the addresses and the root keys."""

import threading

from sos.cli.target import directories


def test_drive_whose_root_keys_hang_is_skipped(tmp_path, monkeypatch):
    for name in ("d1", "d2"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "root-keys").touch()
    drive_responds = threading.Event()

    def read_file(path):
        if path == str(tmp_path / "d1" / "root-keys"):
            drive_responds.wait()
        return b""

    monkeypatch.setattr(directories, "read_addresses", lambda _: "cached")
    monkeypatch.setattr(directories, "cluster_of", lambda _: "cached")
    monkeypatch.setattr(directories, "read_file", read_file)
    try:
        assert directories.node_directory(str(tmp_path / "d{1...2}")) == str(tmp_path / "d2")
    finally:
        drive_responds.set()
