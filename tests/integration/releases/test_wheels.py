"""SOS and its checks install on macOS and Windows without a compiler. Needs the package index.

pip's --platform selects wheels, but pip still evaluates markers for the running system. The tests
therefore ask pip only for the locked wheels, and check the requirements of each themselves.
"""

import json
import re
import subprocess
import sys
import tomllib
from importlib.metadata import distribution

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.check.selection import ROOT

MACOS = {"sys_platform": "darwin", "platform_system": "Darwin", "os_name": "posix"}
WINDOWS = {"sys_platform": "win32", "platform_system": "Windows", "os_name": "nt"}
MARKERS = {
    "macosx_14_0_arm64": MACOS | {"platform_machine": "arm64"},
    "macosx_14_0_x86_64": MACOS | {"platform_machine": "x86_64"},
    "win_amd64": WINDOWS | {"platform_machine": "AMD64"},
}
SOURCE_ONLY = "pysyncobj"  # It publishes no wheel.
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
pytestmark = pytest.mark.timeout(900)


def applies(requirement, platform):
    return requirement.marker is None or requirement.marker.evaluate(MARKERS[platform])


def read_lock(file, platform):
    """Return the version and the hash options of each package that the system installs."""
    pins = {}
    for line in re.findall(r"(?m)^\w.*", (ROOT / file).read_text().replace("\\\n", "")):
        requirement = Requirement(line.partition("--hash")[0].strip())
        if applies(requirement, platform):
            (pin,) = requirement.specifier
            assert requirement.name not in pins
            pins[requirement.name] = pin.version, " ".join(re.findall(r"--hash=\S+", line))
    return pins


def requirements_of_wheels(pins, platform, directory):
    wanted = directory / "wanted.txt"
    lines = [f"{name}=={' '.join(pin)}\n" for name, pin in pins.items() if name != SOURCE_ONLY]
    wanted.write_text("".join(lines))
    command = [
        *(sys.executable, "-m", "pip", "install", "--quiet", "--dry-run", "--report=-"),
        *("--ignore-installed", "--no-deps", "--only-binary=:all:", "--require-hashes"),
        *(f"--platform={platform}", f"--requirement={wanted}"),
    ]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    wheels = [wheel["metadata"] for wheel in json.loads(done.stdout)["install"]]
    return {canonicalize_name(wheel["name"]): wheel.get("requires_dist", []) for wheel in wheels}


def unmet(requirements, pins, platform):
    def is_met(requirement):
        pin = pins.get(canonicalize_name(requirement.name))
        return pin is not None and pin[0] in requirement.specifier

    parsed = map(Requirement, requirements)
    return [str(each) for each in parsed if applies(each, platform) and not is_met(each)]


@pytest.mark.parametrize("platform", MARKERS)
def test_locked_wheels_meet_every_requirement(platform, tmp_path):
    runtime = read_lock("requirements.lock", platform)
    development = read_lock("requirements-dev.lock", platform)
    assert runtime.items() <= development.items()

    required_by = requirements_of_wheels(development, platform, tmp_path) | {SOURCE_ONLY: []}

    extras = [each for extra in PROJECT["optional-dependencies"].values() for each in extra]
    for pins, optional in ((runtime, []), (development, extras)):
        indirect = [each for name in pins for each in required_by[name]]
        assert unmet([*PROJECT["dependencies"], *optional, *indirect], pins, platform) == []


def test_package_without_a_wheel_is_pure_python_and_requires_nothing():
    built = distribution(SOURCE_ONLY)

    assert "Tag: py3-none-any" in built.read_text("WHEEL")
    assert not built.requires


def test_markers_are_those_of_the_other_system():
    requirements = ["a; os_name == 'nt'", "b; sys_platform == 'linux'", "c>1", "d; extra == 'x'"]

    assert unmet(requirements, {"c": ("1", "")}, "win_amd64") == ['a; os_name == "nt"', "c>1"]
