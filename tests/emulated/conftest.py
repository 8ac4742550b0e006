import os
import sys
from pathlib import Path

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.platforms.installation import FOLDER, Installation, copy_checkout, emulate


@pytest.fixture(scope="session")
def linux():
    """The checkout on this machine."""
    python = Path(sys.executable)
    system = emulate.System(python=python, environment=dict(os.environ))
    return Installation(system, python, (python, "-m", "sos"), REPOSITORY)


@pytest.fixture(scope="session")
def wheel(linux, tmp_path_factory):
    return _build_wheel(linux, copy_checkout(tmp_path_factory.mktemp("source")))


@pytest.fixture(scope="session")
def backported_wheel(linux, tmp_path_factory):
    source = copy_checkout(tmp_path_factory.mktemp("source"))
    emulate.backport(source / "sos")
    return _build_wheel(linux, source)


def _build_wheel(linux, source):
    linux.run(linux.python, "-m", "build", "--wheel", "--no-isolation", "--quiet", source)
    [built] = source.glob("dist/*.whl")
    return built


@pytest.fixture
def folder(tmp_path):
    """A directory with a space and an accent in its name."""
    (tmp_path / FOLDER).mkdir()
    return tmp_path / FOLDER
