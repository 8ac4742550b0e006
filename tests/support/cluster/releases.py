"""Checks out released commits, for tests of clusters with mixed versions."""

import os
import subprocess

import pytest

from tests.support.cluster.nodes import REPOSITORY

RELEASE_0_2_0 = "2832716"
RELEASE_0_3_0 = "be410d41"
RELEASE_0_4_0 = "a7baeace"
RELEASE_0_5_0 = "6bad05ac"


def checkout(commit, tree):
    """Unpack the package of ``commit`` into ``tree``. Skips the test if the clone lacks the
    commit.
    """
    archive = ["git", "-C", str(REPOSITORY), "archive", commit, "sos"]
    try:
        packed = subprocess.run(archive, capture_output=True, check=True)
        subprocess.run(["tar", "-x", "-C", str(tree)], input=packed.stdout, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        if (REPOSITORY / ".git").exists() and os.environ.get("SOS_FAULTS_REQUIRE"):
            pytest.fail(f"commit {commit} is missing: run `git fetch --unshallow`")
        pytest.skip(f"commit {commit} is missing: {error}")
    return tree
