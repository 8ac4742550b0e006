"""Checks out released commits, for tests of clusters with mixed versions."""

import os
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.cluster.nodes import REPOSITORY

RELEASE_0_9_0 = "c99c1826"
_UNPACKED = REPOSITORY / ".clients" / "releases"


def checkout(commit, tree):
    """Link the package of ``commit`` into ``tree``. Skips the test if the clone lacks the commit.

    All tests share one copy, so that its modules are compiled once. Do not change its files.
    """
    package = _UNPACKED / commit / "sos"
    if not package.exists():
        package.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_UNPACKED) as scratch:
            unpack_package(commit, scratch)
            with suppress(OSError):  # A concurrent test run may have been first.
                Path(scratch, "sos").rename(package)
    (tree / "sos").symlink_to(package.resolve(strict=True))
    return tree


def unpack_package(commit, tree):
    archive = ["git", "-C", str(REPOSITORY), "archive", commit, "sos"]
    try:
        packed = subprocess.run(archive, capture_output=True, check=True)
        subprocess.run(["tar", "-x", "-C", str(tree)], input=packed.stdout, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        if (REPOSITORY / ".git").exists() and os.environ.get("SOS_FAULTS_REQUIRE"):
            pytest.fail(f"commit {commit} is missing: run `git fetch --unshallow`")
        pytest.skip(f"commit {commit} is missing: {error}")
