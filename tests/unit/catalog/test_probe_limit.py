"""The time limit of the startup check."""

import os

from sos.base.limits import GIB
from sos.cluster.recovery.directory_checks import probe_limit_s


def test_limit_grows_with_the_bytes_that_are_scanned(tmp_path):
    """With a fixed limit, a busy machine could never start on ten million empty objects."""
    assert probe_limit_s(tmp_path) == 60
    (tmp_path / "current").write_text("1\n")
    (tmp_path / "1").mkdir()
    (file := tmp_path / "1" / "data.mdb").touch()

    for size_bytes, limit_s in ((0, 60), (GIB, 572), (GIB + 1, 60)):
        os.truncate(file, size_bytes)
        assert probe_limit_s(tmp_path) == limit_s
