"""The built wheel and source archive, outside the checkout. `scripts/release.py` runs this file.

The installers choose the dependencies as they do for a user, without the lock file.
"""

import os
import shutil
import sys
import zipfile
from copy import replace
from pathlib import Path
from urllib.request import urlopen

import pytest

from sos import __version__
from tests.support.manual import read_blocks
from tests.support.platforms.installation import OBJECTS, Installation, emulate

pytestmark = pytest.mark.timeout(900)

WHEEL = Path(os.environ["PACKAGES"], f"sos_s3-{__version__}-py3-none-any.whl")
ARCHIVE = WHEEL.with_name(f"sos_s3-{__version__}.tar.gz")
SOURCE = Path(os.environ["PACKAGE_SOURCE"])
UV = Path(os.environ["UV"])


@pytest.fixture
def outside(tmp_path):
    """Runs commands in an empty directory."""
    inherited = {k: v for k, v in os.environ.items() if not k.startswith(("PYTHON", "PYTEST_"))}
    environment = inherited | {"UV_CACHE_DIR": str(tmp_path.parent / "uv")}
    python = Path(sys.executable)
    return Installation(
        emulate.System(python=python, environment=environment), python, (), tmp_path
    )


def check_serving(installed):
    assert __version__ in installed.sos("--version")
    data = installed.directory / "data"
    with installed.serving(data, "--gateways=1") as node:
        node.fill("kept")
    with installed.serving(data, "--single-process") as node:
        assert node.read("kept") == OBJECTS
        with urlopen(f"http://{node.host}:{node.admin_port}/console/") as page:
            assert b"<script" in page.read()


def check_environment(outside, python):
    check_serving(replace(outside, program=(python.with_name("sos"),)))
    [example] = [block.code for block in read_blocks("README.md") if "(sos_s3)" in block.code]
    (outside.directory / "test_example.py").write_text(example)
    assert "1 passed" in outside.run(python, "-m", "pytest", "-Werror", "test_example.py")


def test_wheel_has_exactly_the_files_of_the_package():
    with zipfile.ZipFile(WHEEL) as wheel:
        packed = {SOURCE / name for name in wheel.namelist() if ".dist-info/" not in name}

    assert packed == {path for path in (SOURCE / "sos").rglob("*") if path.is_file()}


def test_source_archive_installs_with_pip(outside, tmp_path):
    python = tmp_path / "venv" / "bin" / "python"
    outside.run(sys.executable, "-m", "venv", "--without-pip", "venv")
    pip = (sys.executable, "-m", "pip", "--python", python, "--quiet")
    outside.run(*pip, "install", "--no-compile", f"{ARCHIVE}[testing]", "pytest")

    check_environment(outside, python)


def test_wheel_serves_through_uvx(outside):
    uvx = (UV.with_name("uvx"), "--quiet", "--python", sys.executable, "--from", WHEEL, "sos")

    check_serving(replace(outside, program=uvx))


@pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba")
def test_wheel_on_the_newest_python(outside, tmp_path, record_property):
    home = tmp_path / "newest"
    options = ("--yes", "--quiet", "--no-pyc", "--override-channels", "--channel=conda-forge")
    outside.run("micromamba", "create", *options, "--prefix", home, "python")
    python = home / "bin" / "python"
    record_property("python", outside.run(python, "--version").strip())
    outside.run(UV, "pip", "install", "--python", python, f"{WHEEL}[testing]", "pytest")

    check_environment(outside, python)
