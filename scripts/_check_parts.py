"""The parts of `check.py`: the static checks and the test layers."""

import sys
from dataclasses import dataclass
from enum import Enum, auto

from _environment import PYTHON

Command = tuple[str, ...]
IS_LINUX = sys.platform == "linux"
_SOURCES = ("sos", "tests", "scripts", "deploy")


class Load(Enum):
    """How a part uses the machine, which decides what may run beside it."""

    COMPUTES = auto()  # keeps about one core busy
    WAITS = auto()  # its nodes spend more time in timeouts than on the CPU
    REAL_TIME = auto()  # checks that nodes under load recover in time, so it needs a free core


@dataclass(frozen=True, slots=True)
class Part:
    """A static check with its ``commands``, or else the tests in ``tests/NAME``."""

    name: str
    purpose: str
    load: Load = Load.COMPUTES
    commands: tuple[Command, ...] = ()
    linux_commands: tuple[Command, ...] = ()  # further commands, which other systems leave out


def _python(*arguments: str) -> Command:
    return (str(PYTHON), *arguments)


PARTS = (
    Part(
        "lint",
        "format, lint and import layers; lint and types of the JavaScript",
        commands=(
            _python("-m", "ruff", "format", "--check", *_SOURCES),
            _python("-m", "ruff", "check", *_SOURCES),
            (str(PYTHON.with_name("lint-imports")), "--no-cache"),
        ),
        linux_commands=(_python("scripts/javascript.py"),),
    ),
    Part(
        "type",
        "mypy --strict on the source, for Linux, macOS and Windows",
        commands=(
            _python("-m", "mypy", "--strict", "--platform=linux", "sos"),
            _python("scripts/platform_types.py", "darwin"),
            _python("scripts/platform_types.py", "win32"),
        ),
    ),
    Part(
        "docs",
        "the manual builds without broken links, and its reference is current",
        commands=(_python("-m", "mkdocs", "build", "--strict"),),
        linux_commands=(_python("scripts/reference.py", "--check"),),
    ),
    Part("unit", "single modules"),
    Part("property", "generated inputs, checked against models"),
    Part("sim", "whole nodes and the Raft engine, on virtual time"),
    Part("crash", "the states that a crash can leave on disk"),
    Part("compat", "the S3 API, through independent clients"),
    Part("integration", "real nodes on loopback", Load.WAITS),
    Part("console", "the web console, in Chromium"),
    Part("hostile", "malformed and unauthenticated traffic", Load.REAL_TIME),
    Part("prove", "`sos prove` against correct and faulty stores"),
    Part("chaos", "real nodes under faults and load, with a check of the history", Load.REAL_TIME),
    Part("mutants", "deliberate bugs still fit the code, and tests catch them"),
    Part("applications", "real applications, with the settings of the manual"),
    Part("deployed", "the images and Compose files under Docker, and the units under systemd"),
    Part("emulated", "the wheel on Windows' Python under Wine, and on arm64 under QEMU"),
)
