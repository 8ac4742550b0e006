import os
import shutil

import pytest

from tests.deployed.sandbox import installer


@pytest.fixture(scope="session")
def images():
    programs = ("apt-get", "micromamba", *installer.TOOLS)
    if os.geteuid() != 0 or not all(map(shutil.which, programs)):
        pytest.skip(f"needs root and {', '.join(programs)}")
    installer.build_images()
