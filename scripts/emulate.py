"""Run Python with this checkout as on Windows, under Wine, or on arm64, under QEMU.

    python3 scripts/emulate.py windows -m sos serve Z:/tmp/sos-data
    python3 scripts/emulate.py arm64 -m sos serve /tmp/sos-data
    python3 scripts/check.py --all emulated     the tests that use both

The script needs x86-64 Linux, micromamba and a package index. As root on Debian it installs Wine or
QEMU. conda-forge's Python and the locked packages, with boto3 and pytest, go into `.clients/`.
Under Wine, drive Z: is this machine's root directory, and drive C: is deleted after each run.

Wine is not NTFS, and QEMU does not reorder memory accesses as an ARM processor does. Wine runs
Python 3.14, which is older than SOS requires. It gets a backported copy of the package. pip
ignores the requirement there, and Python runs in UTF-8 mode, as 3.15 does by default.
"""

import argparse
import os
import platform
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from _backport import backport
from _environment import (
    LOCKS,
    ROOT,
    fail,
    install_debian_packages,
    is_root_on_debian,
    run_inside,
    say,
)
from clients import NotInstalled, install

# What the tests need of the development lock: pip, pytest and boto3, with their dependencies.
_TEST_PACKAGES = (
    *("pip", "wheel", "pytest", "pytest-timeout", "colorama", "iniconfig", "packaging", "pluggy"),
    *("boto3", "s3transfer"),
)
_LOCK_ENTRY = re.compile(
    r"^(?P<name>[\w.-]+)(?:\[.*\])?==(?P<version>\S+)(?: ; (?P<marker>.*))? \\\n"
    r"(?P<hashes>(?: +--hash.*\n)+)",
    re.MULTILINE,
)
# The versions that win-64.txt and linux-aarch64.txt pin.
WINDOWS_PYTHON = "3.14"
_ARM64_PYTHON = "3.15"
# Remove these variables and ``backport`` when Wine runs the Python that SOS requires.
_AS_REQUIRED_PYTHON = {"PIP_IGNORE_REQUIRES_PYTHON": "1", "PYTHONUTF8": "1"}
_WINDOWS_MARKERS = {"sys_platform": "win32", "platform_system": "Windows", "os_name": "nt"}
_ARM64_TAGS = ("manylinux2014_aarch64", *(f"manylinux_2_{n}_aarch64" for n in range(17, 37)))
_ARM64_LIBRARIES = "/usr/aarch64-linux-gnu"


class Unsupported(Exception):
    """This machine lacks a program that the script cannot install. The message names it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class System:
    """An emulated system. Its ``python`` has the dependencies of SOS, but not SOS itself."""

    python: Path
    environment: dict[str, str]
    launcher: tuple[str, ...] = ()  # the words before each program
    drive: str = ""

    def path(self, path: Path) -> str:
        """Return the system's name for an absolute path of this machine."""
        return self.drive + str(path).replace("/", "\\") if self.drive else str(path)

    def command(self, *words: str | Path) -> list[str]:
        named = (self.path(word) if isinstance(word, Path) else word for word in words)
        return [*self.launcher, *named]


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise NotInstalled(f"{shlex.join(map(str, command))} failed:\n{done.stderr.strip()}")


def _require(programs: tuple[str, ...], packages: list[str]) -> None:
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        raise Unsupported("emulation needs x86-64 Linux")
    if not shutil.which("micromamba"):
        raise Unsupported("emulation needs micromamba, to install the other system's Python")
    if all(map(shutil.which, programs)):
        return
    if not is_root_on_debian():
        raise Unsupported(f"emulation needs Debian's packages {', '.join(packages)}")
    say(f"installing {', '.join(packages)}")
    if not install_debian_packages(packages):
        raise NotInstalled(f"apt-get cannot install {', '.join(packages)}")


def _lock_for(version: str, markers: dict[str, str]) -> str:
    """Return another system's lock file. pip would evaluate the markers for this machine."""
    from packaging.markers import Marker

    def locked(kind: str) -> list[re.Match[str]]:
        found = _LOCK_ENTRY.finditer(LOCKS[kind].read_text())
        return [one for one in found if not one["marker"] or Marker(one["marker"]).evaluate(system)]

    system = markers | {"python_version": version, "python_full_version": f"{version}.0"}
    entries = {one["name"]: one for one in locked("dev") if one["name"] in _TEST_PACKAGES}
    entries |= {one["name"]: one for one in locked("run")}
    return "".join(
        f"{name}=={entry['version']} \\\n{entry['hashes']}"
        for name, entry in sorted(entries.items())
    )


def _install_packages(
    wheels: Path, target: Path, version: str, markers: dict[str, str], tags: tuple[str, ...]
) -> None:
    """Download a system's locked packages into ``wheels``, and unpack them into ``target``."""
    lock = _lock_for(version, markers)
    installed, pending = wheels / "installed.lock", wheels / "pending.lock"
    if installed.exists() and installed.read_text() == lock:
        return
    say(f"installing the packages for {tags[0]}")
    for directory in (wheels, target):
        shutil.rmtree(directory, ignore_errors=True)
    wheels.mkdir()
    pending.write_text(lock)
    pip = (sys.executable, "-m", "pip", "-q", "--disable-pip-version-check")
    wanted = (
        *("-r", pending, "--no-deps", "--no-build-isolation", f"--python-version={version}"),
        *(f"--platform={tag}" for tag in tags),
    )
    _run(*pip, "download", *wanted, "--dest", wheels)
    _run(*pip, "install", *wanted, "--no-compile", "--no-index", "-f", wheels, "--target", target)
    pending.rename(installed)


def _inherited_environment() -> dict[str, str]:
    own = ("PIP_", "PYTHON", "PYTEST_", "WINE", "DISPLAY", "WAYLAND_DISPLAY", "VIRTUAL_ENV")
    return {name: value for name, value in os.environ.items() if not name.startswith(own)}


def _supply_process_prng(prefix: Path) -> None:
    """Add the library with which `cryptography` gets random bytes. Wine 8 lacks it."""
    library = prefix / "drive_c" / "windows" / "system32" / "bcryptprimitives.dll"
    if library.exists():
        return
    exports = prefix / "exports.def"
    exports.write_text(f"LIBRARY {library.name}\nEXPORTS\nProcessPrng=advapi32.SystemFunction036\n")
    _run("ld", "-m", "i386pep", "--shared", "--entry=0", "-o", library, exports)


def _avoid_missing_calls(home: Path) -> None:
    """Make `platform` and `shutil` use their fallbacks. Wine 8 aborts in WMI and in CopyFile2."""
    (home / "DLLs" / "_wmi.pyd").unlink(missing_ok=True)
    # A `sitecustomize` module would not work in builds, where pip has its own.
    module = home / "Lib" / "shutil.py"
    source = module.read_bytes()
    if (condition := b'hasattr(_winapi, "CopyFile2")') in source:
        module.unlink()  # It is a hard link into micromamba's cache.
        module.write_bytes(source.replace(condition, b"False"))


@contextmanager
def windows() -> Iterator[System]:
    """Boot a new Wine prefix, whose pip installs only the locked packages, from local files.

    All its processes end on exit. Python's standard streams must not be files that Linux opened,
    because Wine 8 cannot describe those.
    """
    _require(("wine", "wineserver", "ld"), ["wine", "wine64", "binutils"])
    home = install("win-64")
    # micromamba unpacks pure packages as for Linux, and Wine would take `lib` for `Lib`.
    shutil.rmtree(home / "lib", ignore_errors=True)
    _avoid_missing_calls(home)
    wheels, packages = home / "wheels", home / "Lib" / "site-packages"
    _install_packages(wheels, packages, WINDOWS_PYTHON, _WINDOWS_MARKERS, ("win_amd64",))
    # Windows' temporary files are below the user's name, which often has a space or an accent.
    with tempfile.TemporaryDirectory(prefix="sos-wine é-") as prefix:
        environment = _inherited_environment() | {
            "WINEPREFIX": prefix,
            "TMPDIR": prefix,  # for Python's files, and for the socket of Wine's server
            "WINEDEBUG": "-all",
            # Without these parts, Wine downloads neither Mono nor Gecko, and adds no menu entries.
            # Its debugger could keep a crashed program waiting.
            "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
            "LC_ALL": "C.UTF-8",  # the encoding of file names
            "PIP_NO_INDEX": "1",
            "PIP_FIND_LINKS": wheels.as_uri().replace("file://", "file:///Z:"),
            **_AS_REQUIRED_PYTHON,
        }

        log = Path(prefix, "wine.log")

        def call(*command: str) -> int:
            # Wine's services inherit the streams, and would keep a pipe open.
            with log.open("ab") as output:
                return subprocess.call(
                    command,
                    env=environment | {"WINEDEBUG": "-all,err+all"},
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                )

        try:
            if code := call("wineserver", "-p120") or call("wine", "winecfg", "-v", "win10"):
                printed = log.read_text(errors="replace")
                raise NotInstalled(f"Wine does not start; it exited with {code}:\n{printed}")
            _supply_process_prng(Path(prefix))
            yield System(
                python=home / "python.exe", environment=environment, launcher=("wine",), drive="Z:"
            )
        finally:
            call("wineserver", "--kill")
            call("wineserver", "--wait")


@contextmanager
def arm64() -> Iterator[System]:
    """Provide a Python for arm64, without registering QEMU in the kernel's binfmt_misc."""
    loader = f"{_ARM64_LIBRARIES}/lib/ld-linux-aarch64.so.1"
    _require(("qemu-aarch64", loader), ["qemu-user", "libc6-arm64-cross"])
    home = install("linux-aarch64")
    packages = home / "lib" / f"python{_ARM64_PYTHON}" / "site-packages"
    markers = {"platform_machine": "aarch64"}
    _install_packages(home / "wheels", packages, _ARM64_PYTHON, markers, _ARM64_TAGS)
    # With -0, this script becomes `sys.executable`, so child interpreters are emulated too.
    python = home / "bin" / "emulated-python"
    python.write_text(
        f'#!/bin/sh\nexec qemu-aarch64 -L {_ARM64_LIBRARIES} -0 "$0" "${{0%/*}}/python3" "$@"\n'
    )
    python.chmod(0o755)
    yield System(python=python, environment=_inherited_environment())


SYSTEMS = {"windows": windows, "arm64": arm64}


def _run_package(system: System, parent: Path, arguments: list[str]) -> int:
    """Run Python with the package in ``parent``, even if the working directory has another."""
    command = system.command(system.python, "-P", *arguments)
    environment = system.environment | {"PYTHONPATH": system.path(parent)}
    signal.signal(signal.SIGINT, lambda *_: None)  # The terminal sends Ctrl-C to the child too.
    # Python under Wine cannot use a redirection to or from a file, so `cat` relays those.
    relays = {0: "< <(cat)", 1: "> >(cat)", 2: "2> >(cat >&2)"}
    needed = [relay for fd, relay in relays.items() if Path(f"/dev/fd/{fd}").is_file()]
    shell = ["bash", "-c", f'exec "$@" {" ".join(needed)}', "bash"]
    return subprocess.call([*shell, *command], env=environment)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("system", choices=SYSTEMS)
    parser.add_argument("arguments", nargs=argparse.REMAINDER, help="the arguments of Python")
    arguments = parser.parse_args()
    run_inside("dev")
    try:
        with SYSTEMS[arguments.system]() as system, tempfile.TemporaryDirectory() as parent:
            package = shutil.copytree(ROOT / "sos", Path(parent, "sos"))
            if arguments.system == "windows":
                backport(package)
            return _run_package(system, Path(parent), arguments.arguments)
    except (NotInstalled, Unsupported) as error:
        fail(str(error))
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
