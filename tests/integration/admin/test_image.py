"""Builds the container image, and runs the tests of ``image_checks.py`` on it."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.faults.capabilities import needs

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(REPOSITORY / "scripts")
    from image import PROGRAMS


@needs("jail")
@pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, PROGRAMS)),
    reason=f"needs root and {', '.join(PROGRAMS)}",
)
@pytest.mark.long
@pytest.mark.timeout(1800)
def test_image_builds_and_serves():
    assert subprocess.run([sys.executable, "scripts/image.py"], cwd=REPOSITORY).returncode == 0
