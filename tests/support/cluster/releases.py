"""Checks out released commits, for tests of clusters with mixed versions."""

import os
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import pytest

from tests.support.cluster.nodes import REPOSITORY

RELEASE_0_1_0 = "95a7a42d"
RELEASE_0_2_0 = "2832716"
RELEASE_0_3_0 = "be410d41"
RELEASE_0_4_0 = "a7baeace"
RELEASE_0_5_0 = "6bad05ac"
RELEASE_0_6_0 = "e08a5bfc"
RELEASE_0_7_0 = "2cc16654"
RELEASE_0_8_0 = "62dc7bf5"
RELEASE_0_9_0 = "c99c1826"
# Releases run on the Python of the tests. These calls of theirs fail there, and get an equivalent.
_REPLACEMENTS = {
    # Since Python 3.13, ``issubclass`` refuses ``dict[str, Any]``.
    b"issubclass(body, msgspec.Struct)": b"isinstance(body, msgspec.StructMeta)",
    # Conda's Python lacks this function.
    b'os.memfd_create("sos-inheritance", 0)': (
        b'__import__("ctypes").CDLL(None).memfd_create(b"sos-inheritance", 0)'
    ),
}
_UNPACKED = REPOSITORY / ".clients" / f"releases-{crc32(repr(_REPLACEMENTS).encode()):08x}"


def checkout(commit, tree):
    """Link the package of ``commit`` into ``tree``. Skips the test if the clone lacks the commit.

    All tests share one copy, so that its modules are compiled once. Do not change its files.
    """
    package = _UNPACKED / commit / "sos"
    if not package.exists():
        package.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_UNPACKED) as scratch:
            _unpack_package(commit, scratch)
            _replace_failing_calls(Path(scratch))
            with suppress(OSError):  # A concurrent test run may have been first.
                Path(scratch, "sos").rename(package)
    (tree / "sos").symlink_to(package.resolve(strict=True))
    return tree


def _replace_failing_calls(tree):
    for module in tree.rglob("*.py"):
        for call, equivalent in _REPLACEMENTS.items():
            if call in (source := module.read_bytes()):
                module.write_bytes(source.replace(call, equivalent))


def _unpack_package(commit, tree):
    archive = ["git", "-C", str(REPOSITORY), "archive", commit, "sos"]
    try:
        packed = subprocess.run(archive, capture_output=True, check=True)
        subprocess.run(["tar", "-x", "-C", str(tree)], input=packed.stdout, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        if (REPOSITORY / ".git").exists() and os.environ.get("SOS_FAULTS_REQUIRE"):
            pytest.fail(f"commit {commit} is missing: run `git fetch --unshallow`")
        pytest.skip(f"commit {commit} is missing: {error}")
