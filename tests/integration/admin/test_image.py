"""Builds the container image, and runs the tests of ``image_checks.py`` on it."""

import subprocess
import sys

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.faults.capabilities import needs

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(REPOSITORY / "scripts")
    from image import NEEDS, can_build


@needs("jail")
@pytest.mark.skipif(not can_build(), reason=f"needs {NEEDS}")
@pytest.mark.long
@pytest.mark.timeout(1800)
def test_image_builds_and_serves():
    assert subprocess.run([sys.executable, "scripts/image.py"], cwd=REPOSITORY).returncode == 0
